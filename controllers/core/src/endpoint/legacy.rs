//! The Endpoints controller: one Endpoints object for each Service that selects pods, with the Service's name.
//!
//! A reconcile selects the pods, groups their addresses by ports into ready and not ready, repacks the subsets, and
//! creates or updates the object. Only the Service's first IP family is listed.
//!
//! - Beyond `ADDRESSES_MAX` the list is truncated and annotated. Ready pods sort first, so that they are kept.
//! - Subsets are compared in repacked form: upstream orders them differently, and order alone must not cause a write.
//! - Endpoints go when their Service is deleted. Its mere absence deletes none that are new: a restore creates them first, and
//!   nothing can make those of a Service without a selector again.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use xebec_cached_pod::CachedPod;

use super::{
    Port, addresses, hostname, is_endpoint, labels, ports, reference, repack::repack, selects_pods, slice::families,
    trigger_time,
};
use crate::{action::Action, meta, pods};
use xebec_api::typed::selector;

/// Addresses in one Endpoints object; the rest is in EndpointSlices only (upstream's `maxCapacity`).
const ADDRESSES_MAX: usize = 1000;
/// How long Endpoints that an earlier leader left without a Service wait for it, since a restore may span a failover.
const SERVICE_WAIT_SECONDS: i64 = 3600;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";

/// What is seen of one Service.
#[derive(Debug)]
pub struct Observed {
    /// The Service to reconcile, as cached.
    pub service: Arc<Service>,
    /// Pods of its namespace that its selector may select.
    pub pods: Vec<Arc<CachedPod>>,
    /// Its Endpoints.
    pub endpoints: Option<Arc<Endpoints>>,
}

/// One Endpoints object of the Service's name.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let service = &*observed.service;
    let Some(spec) = service.spec.as_ref().filter(|spec| selects_pods(spec)) else {
        return Vec::new();
    };

    let published = spec.publish_not_ready_addresses == Some(true);
    let wanted = spec.selector.clone().unwrap_or_default();
    let family_is_v6 = families(spec).first() == Some(&"IPv6");
    let mut groups: BTreeMap<Vec<Port>, (Vec<EndpointAddress>, Vec<EndpointAddress>)> = BTreeMap::new();

    let mut chosen: Vec<&Arc<CachedPod>> = observed
        .pods
        .iter()
        .filter(|pod| selector::contains(&wanted, pod.metadata.labels.as_ref()))
        .filter(|pod| is_endpoint(pod, published))
        .collect();
    // Ready ones first, so that truncation spares them.
    chosen.sort_by_key(|&pod| (!pods::is_ready(pod), meta::name(&**pod)));
    let over_capacity = chosen.len() > ADDRESSES_MAX;

    for pod in chosen.into_iter().take(ADDRESSES_MAX) {
        let Some(ip) = addresses(pod).into_iter().find(|ip| ip.is_ipv6() == family_is_v6) else {
            continue;
        };
        let node = pod.is_bound().then_some(pod.node_name.as_str());
        let address = EndpointAddress {
            ip: ip.to_string(),
            hostname: hostname(service, pod),
            node_name: node.map(str::to_owned),
            target_ref: Some(reference(pod)),
        };
        let (ready, not_ready) = groups.entry(ports(spec, pod)).or_default();
        if published || pods::is_ready(pod) { ready.push(address) } else { not_ready.push(address) }
    }

    // A pod that has none of the Service's named ports is left out.
    if spec.ports.as_ref().is_some_and(|ports| !ports.is_empty()) {
        groups.retain(|ports, _| !ports.is_empty());
    }

    let subsets: Vec<EndpointSubset> = groups.into_iter().map(subset).collect();
    let subsets = Some(repack(&subsets)).filter(|subsets| !subsets.is_empty());
    let labels = labels(service, spec, &[(MANAGED_BY, MANAGER)]);

    let before = observed.endpoints.as_ref().map(|have| trigger_time::in_subsets(have.subsets.as_deref()));
    let after = trigger_time::in_subsets(subsets.as_deref());
    let triggered = trigger_time::of(service, &observed.pods, before.as_ref(), &after);
    trigger_time::annotate(write(observed, subsets, labels, over_capacity), triggered)
}

/// Whether this controller wrote the Endpoints. Others may exist without a Service, and are then left alone.
#[must_use]
pub fn is_managed(endpoints: &Endpoints) -> bool {
    meta::label(endpoints, MANAGED_BY) == Some(MANAGER)
}

/// Endpoints without a Service, whose deletion was not seen. As upstream, only those are deleted that a leader finds at its start.
#[must_use]
pub fn reconcile_leftover(endpoints: &Endpoints, elected: Timestamp, now: Timestamp) -> Option<Action> {
    let created = meta::created(endpoints);
    if !is_managed(endpoints) || created >= elected {
        return None;
    }

    Some(match meta::until(now, meta::after_seconds(created, SERVICE_WAIT_SECONDS)) {
        Some(after) => Action::Wake { after },
        None => Action::delete(endpoints),
    })
}

fn write(
    observed: &Observed,
    subsets: Option<Vec<EndpointSubset>>,
    labels: BTreeMap<String, String>,
    over_capacity: bool,
) -> Vec<Action> {
    let service = &*observed.service;
    let mark = |annotations: &mut Option<BTreeMap<String, String>>| {
        if over_capacity {
            annotations.get_or_insert_default().insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
        } else if let Some(annotations) = annotations {
            annotations.remove(OVER_CAPACITY);
        }
    };

    match &observed.endpoints {
        None => {
            let mut annotations = None;
            mark(&mut annotations);
            vec![Action::create(&Endpoints {
                metadata: ObjectMeta {
                    name: service.metadata.name.clone(),
                    namespace: service.metadata.namespace.clone(),
                    labels: Some(labels),
                    annotations,
                    ..ObjectMeta::default()
                },
                subsets,
            })]
        }
        Some(have) => {
            let mut copy = (**have).clone();
            // Upstream orders subsets and ports by their hashes. Another order alone is no reason to write.
            if have.subsets != subsets && have.subsets.as_deref().map(repack) != subsets {
                copy.subsets = subsets;
            }
            copy.metadata.labels = Some(labels);
            mark(&mut copy.metadata.annotations);
            if copy == **have { Vec::new() } else { vec![Action::update(&copy)] }
        }
    }
}

fn subset(
    (ports, (mut ready, mut not_ready)): (Vec<Port>, (Vec<EndpointAddress>, Vec<EndpointAddress>)),
) -> EndpointSubset {
    ready.sort_by(|a, b| a.ip.cmp(&b.ip));
    not_ready.sort_by(|a, b| a.ip.cmp(&b.ip));

    let port = |port: Port| EndpointPort {
        name: Some(port.name).filter(|name| !name.is_empty()),
        port: port.number,
        protocol: Some(port.protocol),
        app_protocol: port.app_protocol,
    };
    EndpointSubset {
        addresses: Some(ready).filter(|list| !list.is_empty()),
        not_ready_addresses: Some(not_ready).filter(|list| !list.is_empty()),
        ports: Some(ports.into_iter().map(port).collect::<Vec<_>>()).filter(|list| !list.is_empty()),
    }
}
