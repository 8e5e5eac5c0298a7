//! EndpointSlices of Services without a selector, whose Endpoints people or programs write themselves (upstream
//! `pkg/controller/endpointslicemirroring`): proxies and DNS read slices only.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service},
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{MANAGED_BY, SERVICE_NAME, slice::ENDPOINTS_PER_SLICE_MAX};
use crate::{action::Action, batch::Batch, meta};

/// Our value of the `managed-by` label.
pub const MIRROR: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that are about the Endpoints object itself.
const OWN_ANNOTATIONS: [&str; 2] =
    ["kubectl.kubernetes.io/last-applied-configuration", "endpoints.kubernetes.io/last-change-trigger-time"];

/// What is seen of one name.
#[derive(Debug)]
pub struct Observed {
    /// The Service.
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
    let mut wanted = mirrored.into_iter().flat_map(|endpoints| slices(endpoints)).peekable();
    let mut changes = Batch::default();
    let mut have: Vec<_> = observed.slices.iter().filter(|slice| !meta::is_deleting(&***slice)).collect();
    have.sort_by_key(|slice| meta::name(&***slice).to_owned());
    for slice in have {
        // The family of a slice's addresses is for life.
        let next = wanted.peek().filter(|next| next.address_type == slice.address_type);
        if next.is_none() {
            changes.fill([Action::delete(&**slice)]);
            continue;
        }
        let Some(next) = wanted.next() else { continue };
        let mut copy = (**slice).clone();
        (copy.endpoints, copy.ports) = (next.endpoints, next.ports);
        (copy.metadata.labels, copy.metadata.annotations) = (next.metadata.labels, next.metadata.annotations);
        if copy != **slice {
            changes.fill([Action::update(&copy)]);
        }
    }
    let mut actions = Batch::first_of(wanted.map(|slice| Action::create(&slice)));
    actions.extend(changes.finish());
    actions
}

/// Lazy, since every slice copies the labels, the annotations and its subset's ports.
fn slices(endpoints: &Endpoints) -> impl Iterator<Item = EndpointSlice> {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.to_owned(), MIRROR.to_owned());
    labels.insert(SERVICE_NAME.to_owned(), meta::name(endpoints).to_owned());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !OWN_ANNOTATIONS.contains(&name.as_str()));
    let make = move |family: &str, subset: &EndpointSubset, chunk: Vec<Endpoint>| EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", meta::name(endpoints))),
            namespace: endpoints.metadata.namespace.clone(),
            labels: Some(labels.clone()),
            annotations: Some(annotations.clone()).filter(|annotations| !annotations.is_empty()),
            owner_references: Some(vec![meta::controller_reference(endpoints)]),
            ..ObjectMeta::default()
        },
        address_type: family.to_owned(),
        endpoints: chunk,
        ports: Some(ports(subset)),
    };
    let mut chunks = Vec::new();
    for subset in endpoints.subsets.iter().flatten() {
        let mut families: BTreeMap<&str, Vec<Endpoint>> = BTreeMap::new();
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        for (address, ready) in ready.chain(subset.not_ready_addresses.iter().flatten().map(|address| (address, false)))
        {
            let Ok(ip) = address.ip.parse::<IpAddr>() else { continue };
            families.entry(if ip.is_ipv4() { "IPv4" } else { "IPv6" }).or_default().push(endpoint(address, ready));
        }
        for (family, endpoints) in families {
            chunks.extend(endpoints.chunks(ENDPOINTS_PER_SLICE_MAX).map(|chunk| (family, subset, chunk.to_vec())));
        }
    }
    chunks.into_iter().map(move |(family, subset, chunk)| make(family, subset, chunk))
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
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
}
