//! Which changes of a pod concern which controller. A pod changes several times while it starts, and a reconcile reads all pods
//! of its workload, Service or policy.

use k8s_openapi::{
    api::{
        core::v1::{Namespace, Pod},
        networking::v1::{NetworkPolicy, NetworkPolicyPeer},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use xebec_api::typed::enums::PodConditionType;

use crate::{meta, pods, selector};

/// Whether an update can change how a ReplicaSet counts the pod.
#[must_use]
pub fn affects_replicas(old: &Pod, new: &Pod) -> bool {
    let ready_since = |pod| PodConditionType::Ready.find_true(pod).map(|ready| &ready.last_transition_time);

    old.metadata.uid != new.metadata.uid
        || old.metadata.labels != new.metadata.labels
        || old.metadata.owner_references != new.metadata.owner_references
        || meta::is_deleting(old) != meta::is_deleting(new)
        || pods::is_terminated(old) != pods::is_terminated(new)
        || ready_since(old) != ready_since(new)
}

/// Whether an update can change the pod's entry among a Service's endpoints.
#[must_use]
pub fn affects_endpoints(old: &Pod, new: &Pod) -> bool {
    let [before, after] = [old, new].map(|pod| pod.status.as_ref().map(|status| (&status.pod_ip, &status.pod_ips)));
    before != after || pods::node_name(old) != pods::node_name(new) || affects_replicas(old, new)
}

/// Whether the pod has an address, without which it is no endpoint.
#[must_use]
pub fn has_address(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.pod_ip.is_some() || status.pod_ips.is_some())
}

/// Whether a policy's resolved rules may have the addresses of a pod. `namespace` is the pod's, if it is cached.
#[must_use]
pub fn may_be_peer(policy: &NetworkPolicy, pod: &Pod, namespace: Option<&Namespace>) -> bool {
    let Some(spec) = &policy.spec else { return false };
    let selects = |peer: &NetworkPolicyPeer| {
        let in_namespace = match &peer.namespace_selector {
            Some(wanted) => namespace.is_none_or(|found| selector::matches(wanted, found.metadata.labels.as_ref())),
            None => peer.pod_selector.is_some() && meta::namespace(policy) == meta::namespace(pod),
        };
        // Not by expressions: the pods that those reject still count toward the limit of a policy's work.
        let labels = peer.pod_selector.as_ref().and_then(|wanted| wanted.match_labels.as_ref());
        in_namespace && labels.is_none_or(|labels| selector::contains(labels, pod.metadata.labels.as_ref()))
    };

    let sources = spec.ingress.iter().flatten().flat_map(|rule| rule.from.iter().flatten());
    let destinations = spec.egress.iter().flatten().flat_map(|rule| rule.to.iter().flatten());
    // A named port is looked up in every pod that the rule allows, also by an `ipBlock` or by having no peers.
    let mut ports = spec.egress.iter().flatten().flat_map(|rule| rule.ports.iter().flatten());
    sources.chain(destinations).any(selects) || ports.any(|port| matches!(port.port, Some(IntOrString::String(_))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::parse;

    #[test]
    fn only_what_a_controller_reads_concerns_it() {
        let old = parse::<Pod>(json!({ "status": {} }));
        for (new, of_replicas, of_endpoints) in [
            (
                json!({ "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "False" }] } }),
                false,
                false,
            ),
            (json!({ "status": { "podIP": "10.0.0.1" } }), false, true),
            (json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } }), true, true),
            (json!({ "status": { "phase": "Failed" } }), true, true),
            (json!({ "status": {}, "metadata": { "labels": { "a": "b" } } }), true, true),
            (json!({ "status": {}, "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }), true, true),
        ] {
            let pod = parse::<Pod>(new.clone());
            assert_eq!(affects_replicas(&old, &pod), of_replicas, "{new}");
            assert_eq!(affects_endpoints(&old, &pod), of_endpoints, "{new}");
        }
    }

    #[test]
    fn a_policy_is_concerned_by_its_peers_and_by_named_ports() {
        let labelled = |value: &str| json!({ "matchLabels": { "k": value } });
        let pod = parse::<Pod>(json!({ "metadata": { "namespace": "a", "labels": { "k": "pod" } } }));
        let namespace = parse::<Namespace>(json!({ "metadata": { "labels": { "k": "namespace" } } }));

        for (home, rule, expected) in [
            ("a", json!({ "to": [{ "podSelector": labelled("pod") }] }), true),
            ("b", json!({ "to": [{ "podSelector": labelled("pod") }] }), false),
            ("a", json!({ "to": [{ "podSelector": labelled("other") }] }), false),
            ("b", json!({ "to": [{ "namespaceSelector": labelled("namespace") }] }), true),
            ("a", json!({ "to": [{ "namespaceSelector": labelled("other") }] }), false),
            ("a", json!({ "to": [{ "ipBlock": { "cidr": "0.0.0.0/0" } }], "ports": [{ "port": 53 }] }), false),
            ("b", json!({ "ports": [{ "port": "dns" }] }), true),
        ] {
            let policy =
                parse::<NetworkPolicy>(json!({ "metadata": { "namespace": home }, "spec": { "egress": [rule] } }));
            assert_eq!(may_be_peer(&policy, &pod, Some(&namespace)), expected, "{home}: {rule}");
        }
    }
}
