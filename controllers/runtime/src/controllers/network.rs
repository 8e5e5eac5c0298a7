//! Endpoints, EndpointSlices and ServiceCIDRs.

use std::{collections::BTreeMap, sync::Arc};

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use kube::Api;
use xebec_api::typed::selector;
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    Action,
    endpoint::{self, SERVICE_NAME},
    meta, pod_changes, service_cidr,
};
use xebec_failpoints::control_loops::Bug;

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    indexes::{self, DELETING, FEATURE, LABEL, NODE, TOPOLOGY_AWARE},
    informers::Informers,
    work_queue::WorkQueue,
};

/// Publishes the pods that a Service selects as EndpointSlices.
pub(crate) static ENDPOINT_SLICE: Controller = Controller {
    name: "endpointslice-controller",
    synced: synced!(services, pods, slices, nodes),
    wake: |context, queue| {
        context.informers.services.feed(queue);
        wake_by_pods(context, queue);
        wake_by_nodes(context, queue);
        context.informers.slices.feed_with(queue, |slice| {
            let service = meta::label(slice, SERVICE_NAME);
            service.map(|name| ObjectKey::new(meta::namespace(slice), name)).into_iter().collect()
        });
    },
    keys: |context| context.informers.services.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(service) = informers.services.get(key) else { return Vec::new() };

        let mut pods = selected(informers, &service);
        // The pods of a deleted Node still say that they are ready.
        if service.spec.as_ref().is_none_or(|spec| spec.publish_not_ready_addresses != Some(true)) {
            let exists = |node: &str| informers.nodes.get(&ObjectKey::cluster(node)).is_some();
            pods.retain(|pod| exists(&pod.node_name));
        }

        let nodes = if endpoint::is_topology_aware(&service) {
            informers.nodes.list()
        } else {
            pods.iter().filter_map(|pod| informers.nodes.get(&ObjectKey::cluster(&pod.node_name))).collect()
        };
        let nodes = nodes.into_iter().map(|node| (meta::name(&*node).to_owned(), node)).collect();

        let slices = informers.slices_by(key, endpoint::MANAGER);
        endpoint::reconcile(&endpoint::Observed { service, pods, slices, nodes })
    }),
    concurrent: true,
};

/// EndpointSlices for the Endpoints of Services without a selector.
pub(crate) static ENDPOINT_SLICE_MIRROR: Controller = Controller {
    name: "endpointslice-mirroring-controller",
    synced: synced!(services, endpoints, slices),
    wake: |context, queue| {
        context.informers.services.feed(queue);
        context.informers.endpoints.feed(queue);
        context.informers.slices.feed_with(queue, |slice| {
            let service = meta::label(slice, SERVICE_NAME);
            service.map(|name| ObjectKey::new(meta::namespace(slice), name)).into_iter().collect()
        });
    },
    keys: |context| context.informers.services.keys().into_iter().chain(context.informers.endpoints.keys()).collect(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        endpoint::mirror(&endpoint::MirrorObserved {
            service: informers.services.get(key),
            endpoints: informers.endpoints.get(key),
            slices: informers.slices_by(key, endpoint::MIRROR),
        })
    }),
    concurrent: true,
};

/// Publishes the pods that a Service selects as a legacy Endpoints object.
pub(crate) static ENDPOINT: Controller = Controller {
    name: "endpoints-controller",
    synced: synced!(services, pods, endpoints),
    wake: |context, queue| {
        wake_by_services(context, queue);
        wake_by_pods(context, queue);
        context.informers.endpoints.feed(queue);
    },
    keys: |context| context.informers.services.keys().into_iter().chain(context.informers.endpoints.keys()).collect(),
    decide: Decide::Live(|context, executor, key| sync_endpoints(context, executor, key).boxed()),
    concurrent: true,
};

/// Enqueues every Service that changes. A deletion is recorded, since the cache may not have the Service's newest Endpoints yet.
fn wake_by_services(context: &Arc<Context>, queue: &WorkQueue) {
    let weak = Arc::downgrade(context);
    let queue = queue.clone();
    context.informers.services.on_change(move |change| {
        let (true, Some(context)) = (queue.is_open(), weak.upgrade()) else { return };
        if change.new.is_none() {
            context.term.lock().deleted_services.insert(change.key.clone());
        } else {
            context.term.lock().deleted_services.remove(&change.key);
        }
        queue.add(change.key.clone());
    });
}

async fn sync_endpoints(context: &Context, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, kube::Error> {
    let informers = &context.informers;
    let endpoints = informers.endpoints.get(key);
    if let Some(service) = informers.services.get(key) {
        let pods = selected(informers, &service);
        return Ok(endpoint::reconcile_legacy(&endpoint::LegacyObserved { service, pods, endpoints }));
    }

    let was_deleted = context.term.lock().deleted_services.remove(key);
    let Some(endpoints) = endpoints else { return Ok(Vec::new()) };
    if was_deleted {
        informers.note_lost_service(key);
    }

    let does_not_wait = Bug::EndpointsDoNotWaitForService.is_enabled() && endpoint::is_managed(&endpoints);
    if !informers.lost_its_service(key) && !does_not_wait {
        match endpoint::reconcile_leftover(&endpoints, context.term.lock().elected, Timestamp::now()) {
            Some(Action::Delete { .. }) => {}
            other => return Ok(other.into_iter().collect()),
        }
    }

    // The cache of Services may lag behind that of Endpoints.
    let service = Api::<Service>::namespaced(executor.client.clone(), &key.namespace).get_opt(&key.name).await?;
    Ok(if service.is_none() { vec![Action::delete(&*endpoints)] } else { Vec::new() })
}

fn selector_of(service: &Service) -> Option<&BTreeMap<String, String>> {
    service.spec.as_ref()?.selector.as_ref().filter(|selector| !selector.is_empty())
}

fn selected(informers: &Informers, service: &Service) -> Vec<Arc<CachedPod>> {
    selector_of(service).map(|wanted| informers.pods_with(meta::namespace(service), Some(wanted))).unwrap_or_default()
}

/// The Services that select a pod.
fn services_of(informers: &Informers, pod: &CachedPod) -> Vec<ObjectKey> {
    let labels = pod.metadata.labels.as_ref();
    let candidates =
        indexes::label_keys(meta::namespace(pod), labels).flat_map(|key| informers.services.indexed(LABEL, &key));
    let selects =
        |service: &Arc<Service>| selector_of(service).is_some_and(|wanted| selector::contains(wanted, labels));
    candidates.filter(selects).map(|service| ObjectKey::of(&*service)).collect()
}

/// Enqueues the Services that select a changed pod, or did before the change.
fn wake_by_pods(context: &Arc<Context>, queue: &WorkQueue) {
    let informers = Arc::downgrade(&context.informers);
    context.informers.pods.feed_if(queue, pod_changes::affects_endpoints, move |pod| match informers.upgrade() {
        Some(informers) if pod_changes::has_address(pod) && !Bug::ServiceMissesItsPods.is_enabled() => {
            services_of(&informers, pod)
        }
        _ => Vec::new(),
    });
}

/// Enqueues the Services whose zones or hints depend on what changed in a node.
fn wake_by_nodes(context: &Arc<Context>, queue: &WorkQueue) {
    fn zone(node: &Node) -> Option<&str> {
        meta::label(node, endpoint::ZONE)
    }

    let informers = Arc::downgrade(&context.informers);
    let queue = queue.clone();
    context.informers.nodes.on_change(move |change| {
        let (true, Some(informers)) = (queue.is_open(), informers.upgrade()) else { return };
        let old = change.old.as_deref();
        let new = change.new.as_deref();

        if old.map(zone) != new.map(zone) {
            let pods = informers.pods.indexed(NODE, &change.key.name);
            for service in pods.iter().flat_map(|pod| services_of(&informers, pod)) {
                queue.add(service);
            }
        }

        // Until the nodes are synced the controller has not started, and its start enqueues every Service.
        if informers.nodes.is_synced() && old.and_then(endpoint::zone_capacity) != new.and_then(endpoint::zone_capacity)
        {
            for service in informers.services.indexed_keys(FEATURE, TOPOLOGY_AWARE) {
                queue.add(service);
            }
        }
    });
}

/// The finalizers of ServiceCIDRs.
pub(crate) static SERVICE_CIDR: Controller = Controller {
    name: "service-cidr-controller",
    synced: synced!(service_cidrs, services),
    wake: |context, queue| {
        // A deleted range may be released by a change of any other range, or of any Service's ClusterIPs.
        let informers = Arc::downgrade(&context.informers);
        let deleted = move || -> Vec<ObjectKey> {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            informers.service_cidrs.indexed_keys(DELETING, DELETING)
        };
        let also_deleted = deleted.clone();
        context.informers.service_cidrs.feed(queue);
        context.informers.service_cidrs.feed_with(queue, move |_| deleted());
        context.informers.services.feed_if(queue, changes_cluster_ips, move |_| also_deleted());
    },
    keys: |context| context.informers.service_cidrs.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(cidr) = informers.service_cidrs.get(key) else { return Vec::new() };
        // A live range only gets its finalizer.
        if !meta::is_deleting(&*cidr) {
            return service_cidr::reconcile(&cidr, &[], &[], Timestamp::now());
        }

        service_cidr::reconcile(&cidr, &informers.service_cidrs.list(), &informers.services.list(), Timestamp::now())
    }),
    concurrent: true,
};

fn changes_cluster_ips(old: &Service, new: &Service) -> bool {
    old.spec.as_ref().map(|spec| &spec.cluster_ips) != new.spec.as_ref().map(|spec| &spec.cluster_ips)
}
