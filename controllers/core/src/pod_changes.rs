//! Which changes of a pod concern which controller. A pod changes several times while it starts, and a reconcile reads all pods
//! of its workload, Service or policy.

use k8s_openapi::{
    api::{
        core::v1::Namespace,
        networking::v1::{NetworkPolicy, NetworkPolicyPeer},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use xebec_api::typed::enums::PodConditionType;
use xebec_cached_pod::CachedPod;

use crate::{meta, pods};
use xebec_api::typed::selector;

/// Whether an update can change how a ReplicaSet or a disruption budget counts the pod.
#[must_use]
pub fn affects_replicas(old: &CachedPod, new: &CachedPod) -> bool {
    let ready_since =
        |pod: &CachedPod| pod.true_condition(PodConditionType::Ready).map(|ready| ready.last_transition_time);

    old.metadata.uid != new.metadata.uid
        || old.metadata.labels != new.metadata.labels
        || old.metadata.owner_references != new.metadata.owner_references
        || meta::is_deleting(old) != meta::is_deleting(new)
        || old.is_terminated() != new.is_terminated()
        || ready_since(old) != ready_since(new)
}

/// Whether an update concerns the pod's StatefulSet, which also reads the phase, and why a pod has terminated.
#[must_use]
pub fn affects_stateful_set(old: &CachedPod, new: &CachedPod) -> bool {
    old.status.phase != new.status.phase || new.is_terminated() || affects_replicas(old, new)
}

/// Whether an update concerns the pod's DaemonSet, which also reads the node that it has or is meant for.
#[must_use]
pub fn affects_daemon_set(old: &CachedPod, new: &CachedPod) -> bool {
    old.node_name != new.node_name
        || old.spec.affinity != new.spec.affinity
        || new.is_terminated()
        || affects_replicas(old, new)
}

/// Whether an update concerns the pod's Job. A failure policy may read any condition of a pod that is no longer active.
#[must_use]
pub fn affects_job(old: &CachedPod, new: &CachedPod) -> bool {
    let restarts = |pod: &CachedPod| -> i64 {
        let containers = pod.status.containers.iter().chain(&pod.status.init_containers);
        containers.map(|container| i64::from(container.restart_count)).sum()
    };

    !pods::is_active(new)
        || old.status.phase != new.status.phase
        || old.metadata.finalizers != new.metadata.finalizers
        || old.metadata.annotations != new.metadata.annotations
        || restarts(old) != restarts(new)
        || affects_replicas(old, new)
}

/// Whether an update can change the pod's entry among a Service's endpoints.
#[must_use]
pub fn affects_endpoints(old: &CachedPod, new: &CachedPod) -> bool {
    old.status.pod_ip != new.status.pod_ip
        || old.status.pod_ips != new.status.pod_ips
        || old.node_name != new.node_name
        || affects_replicas(old, new)
}

/// Whether the pod has an address, without which it is no endpoint.
#[must_use]
pub fn has_address(pod: &CachedPod) -> bool {
    pod.status.pod_ip.is_some() || !pod.status.pod_ips.is_empty()
}

/// Whether a policy's resolved rules may have the addresses of a pod. `namespace` is the pod's, if it is cached.
#[must_use]
pub fn may_be_peer(policy: &NetworkPolicy, pod: &CachedPod, namespace: Option<&Namespace>) -> bool {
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
        let old = parse::<CachedPod>(json!({ "status": {} }));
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
            let pod = parse::<CachedPod>(new.clone());
            assert_eq!(affects_replicas(&old, &pod), of_replicas, "{new}");
            assert_eq!(affects_endpoints(&old, &pod), of_endpoints, "{new}");
        }
    }

    #[test]
    fn stateful_sets_daemon_sets_and_jobs_each_read_more_than_a_replica_set() {
        for (new, expected) in [
            (json!({ "status": { "podIP": "10.0.0.1", "containerStatuses": [{}] } }), [false, false, false]),
            (json!({ "status": { "phase": "Running" } }), [true, false, true]),
            (json!({ "spec": { "nodeName": "n" } }), [false, true, false]),
            (json!({ "status": { "containerStatuses": [{ "restartCount": 1 }] } }), [false, false, true]),
            (json!({ "metadata": { "finalizers": ["a"] } }), [false, false, true]),
        ] {
            let pod = parse::<CachedPod>(new.clone());
            let filters = [affects_stateful_set, affects_daemon_set, affects_job];
            assert_eq!(filters.map(|affects| affects(&CachedPod::default(), &pod)), expected, "{new}");
        }
    }

    #[test]
    fn a_policy_is_concerned_by_its_peers_and_by_named_ports() {
        let labelled = |value: &str| json!({ "matchLabels": { "k": value } });
        let pod = parse::<CachedPod>(json!({ "metadata": { "namespace": "a", "labels": { "k": "pod" } } }));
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
