//! Topology hints of endpoints: `spec.trafficDistribution` (KEP-4444, KEP-3015), and topology aware routing (KEP-2433).

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::{Endpoint, EndpointHints, ForNode, ForZone},
};
use xebec_api::Quantity;

use crate::{meta, node};

/// The label with a node's zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// The older annotation comes first: it takes precedence, as upstream.
const MODE_ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
const CONTROL_PLANE_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// By how much an endpoint may get more than an even share of the traffic.
const OVERLOAD_MAX: f64 = 0.2;

/// Whether the Service asks for topology aware routing, whose hints depend on all nodes.
#[must_use]
pub fn is_topology_aware(service: &Service) -> bool {
    matches!(MODE_ANNOTATIONS.iter().find_map(|key| meta::annotation(service, key)), Some("Auto" | "auto"))
}

/// The zone and the allocatable CPU, in millicores, with which a node counts for topology aware routing.
#[must_use]
pub fn zone_capacity(node: &Node) -> Option<(Option<&str>, i64)> {
    let is_worker = CONTROL_PLANE_LABELS.iter().all(|key| meta::label(node, key).is_none());
    let cpu = node.status.as_ref().and_then(|status| status.allocatable.as_ref()?.get("cpu")?.0.parse().ok());
    (is_worker && node::is_ready(node)).then(|| (meta::label(node, ZONE), cpu.map_or(0, Quantity::milli_value)))
}

/// Sets the hints of a Service's endpoints of one address family. Only ready endpoints get any.
pub(super) fn assign(service: &Service, nodes: &BTreeMap<String, Arc<Node>>, mut endpoints: Vec<&mut Endpoint>) {
    endpoints.retain(|endpoint| endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(true)));
    if is_topology_aware(service) {
        let zones = allocate(nodes, &endpoints).unwrap_or_default();
        for (endpoint, zone) in endpoints.into_iter().zip(zones) {
            endpoint.hints = hints(Some(zone), None);
        }
        return;
    }

    for endpoint in endpoints {
        endpoint.hints = match service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref()) {
            Some("PreferClose" | "PreferSameZone") => hints(endpoint.zone.clone(), None),
            Some("PreferSameNode") => hints(endpoint.zone.clone(), endpoint.node_name.clone()),
            _ => None,
        };
    }
}

fn hints(zone: Option<String>, node: Option<String>) -> Option<EndpointHints> {
    (zone.is_some() || node.is_some()).then(|| EndpointHints {
        for_zones: zone.map(|name| vec![ForZone { name }]),
        for_nodes: node.map(|name| vec![ForNode { name }]),
    })
}

/// The zone that each endpoint serves, so that every zone gets endpoints in proportion to its CPU. `None` if that
/// cannot be done safely: with one zone, a node or endpoint without a zone, or too few endpoints.
fn allocate(nodes: &BTreeMap<String, Arc<Node>>, endpoints: &[&mut Endpoint]) -> Option<Vec<String>> {
    let mut cpu: BTreeMap<&str, f64> = BTreeMap::new();
    for (zone, millicores) in nodes.values().filter_map(|node| zone_capacity(node)) {
        if millicores <= 0 {
            return None;
        }
        *cpu.entry(zone?).or_default() += millicores as f64;
    }

    let per_millicore = endpoints.len() as f64 / cpu.values().sum::<f64>();
    let minimum = |cpu: &f64| (cpu * per_millicore / (1.0 + OVERLOAD_MAX)).ceil() as usize;
    let minimums: BTreeMap<&str, usize> = cpu.iter().map(|(zone, cpu)| (*zone, minimum(cpu))).collect();
    if minimums.len() < 2 || minimums.values().sum::<usize>() > endpoints.len() {
        return None;
    }

    // Each zone keeps its own endpoints up to its minimum. The rest fill other zones' gaps, or else stay at home.
    let mut missing = minimums;
    let mut take = |zone: &str| missing.get_mut(zone).filter(|count| **count > 0).map(|count| *count -= 1).is_some();
    let own: Vec<&str> = endpoints.iter().map(|endpoint| endpoint.zone.as_deref()).collect::<Option<_>>()?;
    let is_needed_at_home: Vec<bool> = own.iter().map(|zone| take(zone)).collect();

    let mut gaps = missing.into_iter().flat_map(|(zone, count)| std::iter::repeat_n(zone, count));
    let served =
        own.into_iter().zip(is_needed_at_home).map(|(own, stays)| if stays { own } else { gaps.next().unwrap_or(own) });
    Some(served.map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::parse;

    /// The hints of ready endpoints in `zones`, in a cluster with two equal zones `a` and `b`.
    fn assigned(service: Value, zones: &[&str]) -> Vec<String> {
        let status = json!({ "allocatable": { "cpu": "4" }, "conditions": [{ "type": "Ready", "status": "True" }] });
        let node = |zone: &str| {
            (zone.to_owned(), parse(json!({ "metadata": { "labels": { ZONE: zone } }, "status": status })))
        };
        let endpoint =
            |zone: &&str| json!({ "addresses": [], "zone": zone, "nodeName": "n", "conditions": { "ready": true } });
        let mut endpoints: Vec<Endpoint> = serde_json::from_value(zones.iter().map(endpoint).collect()).unwrap();
        assign(&parse(service), &["a", "b"].map(node).into(), endpoints.iter_mut().collect());
        let names = |hints: EndpointHints| {
            let zones = hints.for_zones.into_iter().flatten().map(|zone| zone.name);
            zones.chain(hints.for_nodes.into_iter().flatten().map(|node| node.name)).collect::<Vec<_>>().join("+")
        };
        endpoints.into_iter().filter_map(|endpoint| endpoint.hints).map(names).collect()
    }

    #[test]
    fn traffic_distribution_hints_at_the_endpoints_own_zone_and_node() {
        let with =
            |distribution: Value| assigned(json!({ "spec": { "trafficDistribution": distribution } }), &["a", "b"]);
        assert_eq!(with(json!("PreferClose")), ["a", "b"]);
        assert_eq!(with(json!("PreferSameNode")), ["a+n", "b+n"]);
        assert!(with(Value::Null).is_empty());
    }

    #[test]
    fn topology_aware_routing_shares_endpoints_by_cpu_or_gives_no_hints() {
        let service = || json!({ "metadata": { "annotations": { MODE_ANNOTATIONS[1]: "Auto" } } });
        assert_eq!(assigned(service(), &["a", "a", "a", "b"]), ["a", "a", "b", "b"]);
        assert!(assigned(service(), &["a", "a", "b"]).is_empty(), "one of three would be overloaded");
    }
}
