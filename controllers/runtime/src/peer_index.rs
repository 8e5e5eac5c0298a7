//! The index of NetworkPolicies by their peers, so that a pod's change reads only the policies that may select it.
//!
//! A peer is indexed under its scope (the policy's namespace, or any) and the first label that it requires of pods, if there is
//! one. The index only finds candidates: they must include every policy for which `pod_changes::may_be_peer` holds.

use k8s_openapi::{
    api::networking::v1::{NetworkPolicy, NetworkPolicyPeer},
    apimachinery::pkg::util::intstr::IntOrString,
};
use xebec_cached_pod::CachedPod;
use xebec_controllers_core::meta;

use crate::indexes::label_keys;

pub(crate) const PEER: &str = "peer";
/// No namespace can have this name.
const ANY_NAMESPACE: &str = "*";

pub(crate) fn by_peer(policy: &NetworkPolicy) -> Vec<String> {
    let Some(spec) = &policy.spec else { return Vec::new() };
    if has_named_egress_port(policy) {
        return vec![ANY_NAMESPACE.to_owned()];
    }

    let sources = spec.ingress.iter().flatten().flat_map(|rule| rule.from.iter().flatten());
    let destinations = spec.egress.iter().flatten().flat_map(|rule| rule.to.iter().flatten());
    sources.chain(destinations).filter_map(|peer| value_of(peer, meta::namespace(policy))).collect()
}

/// `None` for an `ipBlock`.
fn value_of(peer: &NetworkPolicyPeer, namespace: &str) -> Option<String> {
    let scope = match (&peer.namespace_selector, &peer.pod_selector) {
        (Some(_), _) => ANY_NAMESPACE,
        (None, Some(_)) => namespace,
        (None, None) => return None,
    };

    let labels = peer.pod_selector.as_ref().and_then(|wanted| wanted.match_labels.as_ref());
    Some(label_keys(scope, labels).next().unwrap_or_else(|| scope.to_owned()))
}

/// The values under which the policies that may select this pod are indexed.
pub(crate) fn values_for(pod: &CachedPod) -> Vec<String> {
    let mut values = Vec::new();
    for scope in [meta::namespace(pod), ANY_NAMESPACE] {
        values.push(scope.to_owned());
        values.extend(label_keys(scope, pod.metadata.labels.as_ref()));
    }
    values
}

/// Such a port is looked up in the pods of all namespaces.
pub(crate) fn has_named_egress_port(policy: &NetworkPolicy) -> bool {
    let rules = policy.spec.iter().flat_map(|spec| spec.egress.iter().flatten());
    rules.flat_map(|rule| rule.ports.iter().flatten()).any(|port| matches!(port.port, Some(IntOrString::String(_))))
}
