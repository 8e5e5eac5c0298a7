use std::{collections::BTreeMap, sync::Arc};

use futures::FutureExt;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::Api;
use xebec_client::{ObjectKey, Queue};
use xebec_controllers_core::{
    Action,
    endpoint::{self, SERVICE_NAME},
    meta, pods, selector,
};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    informers::Informers,
};

/// EndpointSlices of Services.
pub(crate) static ENDPOINT_SLICE: Controller = Controller {
    name: "endpointslice-controller",
    synced: synced!(services, pods, slices, nodes),
    wake: |context, queue| {
        context.informers.services.feed(queue);
        wake_by_pods(context, queue);
        context.informers.slices.feed_with(queue, |slice| {
            let service = meta::label(slice, SERVICE_NAME);
            service.map(|name| ObjectKey::new(meta::namespace(slice), name)).into_iter().collect()
        });
    },
    keys: |context| context.informers.services.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(service) = informers.services.get(key) else { return Vec::new() };
        let pods = selected(informers, &service);
        let nodes: BTreeMap<_, _> = pods
            .iter()
            .filter_map(|pod| {
                let name = pods::node_name(pod).to_owned();
                Some((name.clone(), informers.nodes.get(&ObjectKey::cluster(name))?))
            })
            .collect();
        let slices = informers.slices_by(key, endpoint::MANAGER);
        endpoint::reconcile(&endpoint::Observed { service, pods, slices, nodes })
    }),
    concurrent: true,
};

/// EndpointSlices of Endpoints that nobody derives from pods.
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
    keys: |context| context.informers.services.keys(),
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

/// Endpoints of Services.
pub(crate) static ENDPOINT: Controller = Controller {
    name: "endpoints-controller",
    synced: synced!(services, pods, endpoints),
    wake: |context, queue| {
        context.informers.services.feed(queue);
        wake_by_pods(context, queue);
        context.informers.endpoints.feed(queue);
    },
    keys: |context| context.informers.services.keys().into_iter().chain(context.informers.endpoints.keys()).collect(),
    decide: Decide::Live(|context, executor, key| sync_endpoints(context, executor, key).boxed()),
    concurrent: true,
};

async fn sync_endpoints(context: &Context, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, kube::Error> {
    let informers = &context.informers;
    let endpoints = informers.endpoints.get(key);
    if let Some(service) = informers.services.get(key) {
        let pods = selected(informers, &service);
        return Ok(endpoint::reconcile_legacy(&endpoint::LegacyObserved { service, pods, endpoints }));
    }
    let leftover = endpoints.filter(|endpoints| endpoint::is_managed(endpoints) || informers.lost_its_service(key));
    let Some(leftover) = leftover else { return Ok(Vec::new()) };
    // The cache of Services may lag behind that of Endpoints.
    let service = Api::<Service>::namespaced(executor.client.clone(), &key.namespace).get_opt(&key.name).await?;
    Ok(if service.is_none() { vec![Action::delete(&*leftover)] } else { Vec::new() })
}

fn selector_of(service: &Service) -> Option<&BTreeMap<String, String>> {
    service.spec.as_ref()?.selector.as_ref().filter(|selector| !selector.is_empty())
}

fn selected(informers: &Informers, service: &Service) -> Vec<Arc<Pod>> {
    let Some(wanted) = selector_of(service) else { return Vec::new() };
    let mut pods = informers.pods.namespace(meta::namespace(service));
    pods.retain(|pod| selector::contains(wanted, pod.metadata.labels.as_ref()));
    pods
}

/// A pod wakes the Services that select it, or did before it changed.
fn wake_by_pods(context: &Arc<Context>, queue: &Queue<ObjectKey>) {
    let informers = Arc::downgrade(&context.informers);
    context.informers.pods.feed_with(queue, move |pod| {
        let Some(informers) = informers.upgrade() else { return Vec::new() };
        let here = informers.services.namespace(meta::namespace(pod));
        let selects = |service: &&Arc<Service>| {
            selector_of(service).is_some_and(|wanted| selector::contains(wanted, pod.metadata.labels.as_ref()))
        };
        here.iter().filter(selects).map(|service| ObjectKey::of(&**service)).collect()
    });
}
