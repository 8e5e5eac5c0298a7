//! EndpointSlices of Services without a selector, whose Endpoints people or programs write themselves (upstream
//! `pkg/controller/endpointslicemirroring`): proxies and DNS read slices only.
//!
//! A reconcile repacks the subsets, splits them by IP family and size, assigns each part to an existing slice where it
//! can, writes the slices that differ, and deletes the rest last, so that readers do not lose endpoints in between. All
//! slices are deleted if the Service or the Endpoints are missing, the Service has a selector, or the Endpoints are
//! labelled `skip-mirror` or are a leader election lock.
//!
//! - Writes are built lazily and in bounded batches, since every slice copies the labels, annotations and ports.
//! - Endpoints that are being deleted get no new slice, which would block a foreground deletion again.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service},
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{
    MANAGED_BY, Port, SERVICE_NAME,
    repack::{repack, with_readiness},
    slice::ports_of,
};
use crate::{action::Action, batch::Batch, meta};

/// Our value of the `managed-by` label.
pub const MIRROR: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Endpoints in one slice (upstream's `--mirroring-max-endpoints-per-subset`).
const ENDPOINTS_PER_SLICE_MAX: usize = 1000;
/// Annotations that are about the Endpoints object itself.
const OWN_ANNOTATIONS: [&str; 2] =
    ["kubectl.kubernetes.io/last-applied-configuration", super::trigger_time::ANNOTATION];

/// What is seen of one name.
#[derive(Debug)]
pub struct Observed {
    /// The Service to reconcile, as cached.
    pub service: Option<Arc<Service>>,
    /// The Endpoints of its name.
    pub endpoints: Option<Arc<Endpoints>>,
    /// The slices that mirror them.
    pub slices: Vec<Arc<EndpointSlice>>,
}

/// EndpointSlices that mirror the Endpoints; none if the Service has a selector, or mirroring is turned off.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let selects = |service: &Arc<Service>| {
        service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty())
    };
    let mirrored = observed.endpoints.as_ref().filter(|endpoints| {
        observed.service.as_ref().is_some_and(|service| !selects(service))
            && meta::label(&***endpoints, SKIP) != Some("true")
            && meta::annotation(&***endpoints, LEADER).is_none()
    });
    let mut have: Vec<&EndpointSlice> =
        observed.slices.iter().map(Arc::as_ref).filter(|slice| !meta::is_deleting(*slice)).collect();
    have.sort_by_key(|slice| meta::name(*slice).to_owned());
    let Some(endpoints) = mirrored else { return Batch::first_of(have.into_iter().map(Action::delete)) };

    let subsets = repack(endpoints.subsets.as_deref().unwrap_or_default());
    let mut parts = parts(&subsets);
    let unneeded = assign(have, &mut parts);

    // Lazy, since every slice copies the labels, the annotations and its subset's ports.
    let writes = parts.into_iter().filter_map(|part| write(endpoints, part));
    Batch::first_of(writes.chain(unneeded.into_iter().map(Action::delete)))
}

/// The content of one slice.
struct Part<'a> {
    family: &'static str,
    subset: &'a EndpointSubset,
    endpoints: Vec<Endpoint>,
    /// The existing slice that is to hold it.
    slice: Option<&'a EndpointSlice>,
}

fn parts(subsets: &[EndpointSubset]) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    for subset in subsets {
        let mut families: BTreeMap<&'static str, Vec<Endpoint>> = BTreeMap::new();
        for (address, ready) in with_readiness(subset) {
            let Ok(ip) = address.ip.parse::<IpAddr>().map(|ip| ip.to_canonical()) else { continue };
            families.entry(if ip.is_ipv4() { "IPv4" } else { "IPv6" }).or_default().push(endpoint(address, ip, ready));
        }

        for (family, endpoints) in families {
            for chunk in endpoints.chunks(ENDPOINTS_PER_SLICE_MAX) {
                parts.push(Part { family, subset, endpoints: chunk.to_vec(), slice: None });
            }
        }
    }
    parts
}

/// Gives each part a slice with its family and ports, or else any of its family. Returns the slices that are left.
fn assign<'a>(slices: Vec<&'a EndpointSlice>, parts: &mut [Part<'a>]) -> Vec<&'a EndpointSlice> {
    let mut free: BTreeMap<(&str, Vec<Port>), Vec<&EndpointSlice>> = BTreeMap::new();
    for slice in slices {
        free.entry((slice.address_type.as_str(), ports_of(slice))).or_default().push(slice);
    }
    for part in parts.iter_mut() {
        let wanted = EndpointSlice { ports: Some(ports(part.subset)), ..EndpointSlice::default() };
        part.slice = free.get_mut(&(part.family, ports_of(&wanted))).and_then(Vec::pop);
    }

    let mut left: Vec<&EndpointSlice> = free.into_values().flatten().collect();
    for part in parts.iter_mut().filter(|part| part.slice.is_none()) {
        if let Some(at) = left.iter().position(|slice| slice.address_type == part.family) {
            part.slice = Some(left.remove(at));
        }
    }
    left
}

/// Endpoints that are being deleted get no new dependents, which would block a foreground deletion again.
fn write(endpoints: &Endpoints, part: Part<'_>) -> Option<Action> {
    let is_deleting = meta::is_deleting(endpoints);
    let Some(old) = part.slice else { return (!is_deleting).then(|| Action::create(&make(endpoints, part))) };

    let new = make(endpoints, part);
    let mut copy = old.clone();
    if ports_of(old) != ports_of(&new) {
        copy.ports = new.ports;
    }
    copy.endpoints = new.endpoints;
    copy.metadata.labels = new.metadata.labels;
    copy.metadata.annotations = new.metadata.annotations;
    if !is_deleting && !meta::is_controlled_by(old, endpoints) {
        copy.metadata.owner_references = new.metadata.owner_references;
    }
    (copy != *old).then(|| Action::update(&copy))
}

fn make(endpoints: &Endpoints, part: Part<'_>) -> EndpointSlice {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.to_owned(), MIRROR.to_owned());
    labels.insert(SERVICE_NAME.to_owned(), meta::name(endpoints).to_owned());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !OWN_ANNOTATIONS.contains(&name.as_str()));

    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", meta::name(endpoints))),
            namespace: endpoints.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
            owner_references: Some(vec![meta::controller_reference(endpoints)]),
            ..ObjectMeta::default()
        },
        address_type: part.family.to_owned(),
        endpoints: part.endpoints,
        ports: Some(ports(part.subset)),
    }
}

fn endpoint(address: &EndpointAddress, ip: IpAddr, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![ip.to_string()],
        conditions: Some(EndpointConditions { ready: Some(ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone(),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn ports(subset: &EndpointSubset) -> Vec<EndpointPort> {
    let ports = subset.ports.iter().flatten().map(|port| EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
        app_protocol: port.app_protocol.clone(),
    });
    ports.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn check(service: Value, subsets: Value, slices: &[EndpointSlice], expected: &[&str]) -> Vec<Action> {
        let endpoints = json!({ "metadata": { "name": "s", "namespace": "a" }, "subsets": subsets });
        let actions = reconcile(&Observed {
            service: serde_json::from_value(service).unwrap(),
            endpoints: Some(Arc::new(serde_json::from_value(endpoints).unwrap())),
            slices: slices.iter().cloned().map(Arc::new).collect(),
        });
        assert_eq!(actions.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
        actions
    }

    #[test]
    fn endpoints_written_by_hand_are_mirrored() {
        let service = json!({ "metadata": { "name": "s" }, "spec": { "ports": [{ "port": 80 }] } });
        let subsets = |ip: &str| json!([{ "addresses": [{ "ip": ip }], "ports": [{ "port": 80 }] }]);
        let create = ["create endpointslices.discovery.k8s.io a/s-"];
        let actions = check(service.clone(), subsets("10.1.2.3"), &[], &create);
        let Some(Action::Create { body, .. }) = actions.first() else { panic!("a slice") };
        assert_eq!((&body["endpoints"][0]["addresses"], &body["ports"][0]["port"]), (&json!(["10.1.2.3"]), &json!(80)));
        let mut slice: EndpointSlice = serde_json::from_value(body.clone()).unwrap();
        slice.metadata.name = Some("s-1".into());
        check(service.clone(), subsets("10.1.2.3"), std::slice::from_ref(&slice), &[]);
        let update = ["update endpointslices.discovery.k8s.io a/s-1"];
        check(service, subsets("10.1.2.4"), std::slice::from_ref(&slice), &update);
        let selecting = json!({ "metadata": { "name": "s" }, "spec": { "selector": { "a": "b" } } });
        check(selecting, subsets("10.1.2.3"), &[slice], &["delete endpointslices.discovery.k8s.io a/s-1"]);
    }

    #[test]
    fn slices_keep_their_content_in_any_order_and_follow_a_new_owner() {
        let subsets = json!([{ "addresses": [{ "ip": "10.0.0.1" }, { "ip": "FD00:0::1" }] }]);
        let mut slices: Vec<EndpointSlice> = Vec::new();
        for action in check(json!({}), subsets.clone(), &[], &["create endpointslices.discovery.k8s.io a/s-"; 2]) {
            slices.insert(0, serde_json::from_value(crate::testing::written(&[action]).clone()).unwrap());
        }
        assert_eq!(slices[0].endpoints[0].addresses, ["fd00::1"]);
        check(json!({}), subsets.clone(), &slices, &[]);

        slices[0].metadata.owner_references.as_mut().unwrap()[0].uid = "earlier".into();
        check(json!({}), subsets, &slices, &["update endpointslices.discovery.k8s.io a/s-"]);
    }
}
