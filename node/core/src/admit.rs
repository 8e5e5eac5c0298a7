//! Kubelet admission: whether a pod that is bound to this node can run here. A pod with `nodeName` bypasses the scheduler's
//! checks (upstream `pkg/kubelet/lifecycle/predicate.go`).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Node, Pod};
use xebec_api::typed::enums::TaintEffect;
use xebec_api::typed::{selector, taint};

use crate::{extended_resources, pod, resources, security::Rejection};

/// Why a pod is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Machine-readable, the scheduler plugin's name.
    pub reason: &'static str,
    /// For people.
    pub message: &'static str,
}

/// Protocol, address and number of the host's ports that a pod takes.
fn host_ports(pod: &Pod) -> Vec<(&str, &str, i32)> {
    let ports = pod::long_running_containers(pod).flat_map(|container| container.ports.iter().flatten());
    let taken = ports.filter_map(|port| {
        let address = port.host_ip.as_deref().filter(|ip| !ip.is_empty()).unwrap_or("0.0.0.0");
        Some((port.protocol.as_deref().unwrap_or("TCP"), address, port.host_port.filter(|number| *number > 0)?))
    });
    taken.collect()
}

/// Rejects a pod whose host ports another pod of this node has.
pub fn refusal<'a>(pod: &Pod, others: impl IntoIterator<Item = &'a Pod>) -> Option<Refusal> {
    let mut wanted = BTreeMap::<_, BTreeSet<&str>>::new();
    for (protocol, address, number) in host_ports(pod) {
        wanted.entry((protocol, number)).or_default().insert(address);
    }
    if wanted.is_empty() {
        return None;
    }

    let taken = others.into_iter().flat_map(host_ports).any(|(protocol, address, number)| {
        wanted
            .get(&(protocol, number))
            .is_some_and(|own| address == "0.0.0.0" || own.contains("0.0.0.0") || own.contains(address))
    });
    taken.then_some(Refusal {
        reason: "NodePorts",
        message: "Pod was rejected: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports",
    })
}

/// The first resource of which the node has too little for a pod beside `others`, and a message with the amounts.
pub fn short_resource(pod: &Pod, node: &Node, others: &[&Pod]) -> Option<(String, String)> {
    let allocatable = node.status.as_ref().and_then(|status| status.allocatable.as_ref()).map(resources::amounts);
    let requests = |pod: &Pod| {
        let mut amounts = resources::pod_requests(pod);
        amounts.retain(|name, _| !extended_resources::is_claimed(pod, name));
        amounts.into_iter().chain([("pods".to_owned(), 1)])
    };

    let mut used = resources::Amounts::new();
    for (name, amount) in others.iter().flat_map(|other| requests(other)) {
        let sum = used.entry(name).or_default();
        *sum = sum.saturating_add(amount);
    }

    for (name, wanted) in requests(pod).filter(|(_, wanted)| *wanted > 0) {
        let capacity = match allocatable.as_ref()?.get(&name) {
            Some(capacity) => *capacity,
            None if name.starts_with("hugepages-") => 0,
            // Any other resource that the node does not list is cluster-wide, and a scheduler extender's to count.
            None => continue,
        };

        let used = used.get(&name).copied().unwrap_or(0);
        if used.saturating_add(wanted) > capacity {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {wanted}, used: {used}, capacity: {capacity}"
            );
            return Some((name, message));
        }
    }
    None
}

/// Rejects a pod that does not fit on the node beside `others`, or that its labels or `NoExecute` taints exclude.
pub fn misfit(pod: &Pod, node: &Node, others: &[&Pod]) -> Option<Rejection> {
    let reject = |reason, message: String| Some(Rejection { reason, message: format!("Pod was rejected: {message}") });
    if let Some((name, message)) = short_resource(pod, node, others) {
        let known = ["OutOfcpu", "OutOfmemory", "OutOfpods", "OutOfephemeral-storage"];
        let reason = known.into_iter().find(|reason| reason.strip_prefix("OutOf") == Some(&name));
        return reject(reason.unwrap_or("UnexpectedAdmissionError"), message);
    }

    let spec = pod::spec(pod);
    if !selector::node_matches(spec, node.metadata.name.as_deref().unwrap_or_default(), node.metadata.labels.as_ref()) {
        return reject(
            "NodeAffinity",
            "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector".into(),
        );
    }

    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let found =
        taints.find(|each| TaintEffect::NoExecute.is(&each.effect) && !taint::is_tolerated(each, tolerations))?;
    reject(
        "TaintToleration",
        format!("Predicate TaintToleration failed: the pod does not tolerate the taint {}", found.key),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_port_of_the_host_has_one_pod() {
        let pod = |address: &str, protocol: &str, port: i32| -> Pod {
            let ports = json!([{"containerPort": 80, "hostPort": port, "hostIP": address, "protocol": protocol}]);
            serde_json::from_value(json!({"spec": {"containers": [{"name": "c", "ports": ports}]}})).unwrap()
        };
        let held = pod("127.0.0.1", "TCP", 8080);
        for (other, free) in [
            (pod("127.0.0.1", "TCP", 8080), false),
            (pod("", "TCP", 8080), false),
            (pod("127.0.0.2", "TCP", 8080), true),
            (pod("127.0.0.1", "UDP", 8080), true),
            (pod("127.0.0.1", "TCP", 8081), true),
            (Pod::default(), true),
        ] {
            assert_eq!(refusal(&other, [&held]).is_none(), free, "{other:?}");
        }
    }

    #[test]
    fn resources_selectors_and_taints_are_checked() {
        let node = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"taints": [{"key": "k", "effect": "NoExecute"}]},
            "status": {"allocatable": {"cpu": "1", "pods": "3"}}});
        let node: Node = serde_json::from_value(node).unwrap();
        let pod = |cpu: &str, label: &str, tolerated: &str| -> Pod {
            let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
            let tolerations = json!([{"key": tolerated, "operator": "Exists"}]);
            let spec = json!({"containers": containers, "nodeSelector": {"a": label}, "tolerations": tolerations});
            serde_json::from_value(json!({"spec": spec})).unwrap()
        };
        let other = pod("300m", "b", "k");
        let reason = |pod: Pod, others: usize| misfit(&pod, &node, &vec![&other; others]).map(|found| found.reason);
        assert_eq!(reason(pod("400m", "b", "k"), 2), None);
        assert_eq!(reason(pod("401m", "b", "k"), 2), Some("OutOfcpu"));
        assert_eq!(reason(pod("0", "b", "k"), 3), Some("OutOfpods"));
        assert_eq!(reason(pod("0", "x", "k"), 0), Some("NodeAffinity"));
        assert_eq!(reason(pod("0", "b", "x"), 0), Some("TaintToleration"));
    }

    #[test]
    fn a_resource_that_a_claim_provides_needs_none_of_the_nodes() {
        const GPU: &str = "example.com/gpu";
        let node: Node = serde_json::from_value(json!({"status": {"allocatable": {"cpu": "0", GPU: "0"}}})).unwrap();
        let is_short = |requested: &str, claimed: &str| {
            let spec = json!({"containers": [{"name": "c", "resources": {"requests": {requested: "1"}}}]});
            let status = json!({"extendedResourceClaimStatus": {"requestMappings": [{"resourceName": claimed}]}});
            let pod: Pod = serde_json::from_value(json!({"spec": spec, "status": status})).unwrap();
            short_resource(&pod, &node, &[]).is_some()
        };

        assert!(!is_short(GPU, GPU));
        assert!(is_short(GPU, "example.com/other") && is_short("cpu", "cpu"));
    }
}
