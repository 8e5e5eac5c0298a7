//! A Node as its cloud instance describes it: initialization, addresses, shutdown and deletion.
//!
//! One reconcile takes the first case that applies:
//!
//! 1. No instance: the Node is deleted, but only if it is not ready and has a provider ID. A ready node contradicts the
//!    cloud, and one without an ID may only be misnamed; both get a warning Event.
//! 2. A running instance has other addresses: only they are written, so that the `uninitialized` taint stays until the
//!    node has addresses.
//! 3. Otherwise one patch sets the provider ID and labels and removes that taint. The `shutdown` taint is present while
//!    the instance is stopped and the node is not ready.
//!
//! The taints are replaced as a whole list, so that patch carries the resourceVersion. Instances are polled, ready
//! nodes less often, because all of an account's clients share the cloud's rate limit.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use k8s_openapi::api::core::v1::{Node, NodeAddress, Taint};
use serde_json::json;
use xebec_api::typed::enums::TaintEffect;

use crate::{Action, meta, node::is_ready};

/// Taint of a node that waits for its provider.
pub const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
const SHUTDOWN: &str = "node.cloudprovider.kubernetes.io/shutdown";
const PROVIDED_IP: &str = "alpha.kubernetes.io/provided-node-ip";
/// Upstream's `--node-status-update-frequency`.
const READY_INTERVAL: Duration = Duration::from_secs(300);
/// Each check is a request to the cloud, whose rate limit all the account's clients share.
const UNREADY_INTERVAL: Duration = Duration::from_secs(15);

/// A machine, as its provider describes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Instance {
    /// `PROVIDER://ID`.
    pub provider_id: String,
    /// Its addresses, the preferred one first.
    pub addresses: Vec<NodeAddress>,
    /// Zone, region and instance type.
    pub labels: BTreeMap<&'static str, String>,
    /// It exists, and is not running.
    pub is_stopped: bool,
}

/// `spec.providerID`, or nothing.
pub fn provider_id(node: &Node) -> &str {
    node.spec.as_ref().and_then(|spec| spec.provider_id.as_deref()).unwrap_or_default()
}

/// The kubelet's `--node-ip`.
pub fn provided_ips(node: &Node) -> Vec<IpAddr> {
    meta::annotation(node, PROVIDED_IP).unwrap_or_default().split(',').filter_map(|ip| ip.trim().parse().ok()).collect()
}

fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

/// Whether the node has a taint with this key.
pub fn has_taint(node: &Node, key: &str) -> bool {
    taints(node).iter().any(|taint| taint.key == key)
}

/// Whether the provider with this name is responsible for the node. Any other node is never changed or deleted.
pub fn is_managed(node: &Node, provider: &str) -> bool {
    match provider_id(node).split_once("://") {
        _ if meta::is_deleting(node) => false,
        Some((scheme, _)) => scheme == provider,
        None => has_taint(node, UNINITIALIZED),
    }
}

/// Brings a managed node in line with its instance, or with the lack of one.
pub fn reconcile(node: &Node, instance: Option<&Instance>) -> Vec<Action> {
    let is_ready = is_ready(node);
    let Some(instance) = instance else {
        // A node that still reports contradicts the cloud, and one without an ID may only be misnamed.
        if is_ready || provider_id(node).is_empty() {
            let message = "the cloud provider has no instance for this node".to_owned();
            return vec![Action::warning(node, "InstanceNotFound", message), Action::Wake { after: UNREADY_INTERVAL }];
        }
        let message = format!("Deleting node {} because it does not exist in the cloud provider", meta::name(node));
        return vec![Action::normal(node, "DeletingNode", message), Action::delete(node)];
    };

    let mut addresses = instance.addresses.clone();
    let provided = provided_ips(node);
    addresses.sort_by_key(|address| !address.address.parse().is_ok_and(|ip| provided.contains(&ip)));
    let have = node.status.as_ref().and_then(|status| status.addresses.as_deref()).unwrap_or_default();
    if !addresses.iter().any(|address| address.type_ == "Hostname") {
        addresses.extend(have.iter().filter(|address| address.type_ == "Hostname").cloned());
    }
    if !instance.is_stopped && !instance.addresses.is_empty() && addresses != have {
        // First, so that no pod is scheduled to a node without addresses. The change brings the node here again.
        return vec![Action::patch_status(node, json!({ "addresses": addresses }))];
    }

    let mut wanted: Vec<_> =
        taints(node).iter().filter(|taint| ![UNINITIALIZED, SHUTDOWN].contains(&&*taint.key)).cloned().collect();
    let is_shut_down = instance.is_stopped && !is_ready;
    if is_shut_down {
        wanted.push(Taint { key: SHUTDOWN.into(), effect: TaintEffect::NoSchedule.to_string(), ..Taint::default() });
    }

    let mut actions = Vec::new();
    if has_taint(node, UNINITIALIZED) || has_taint(node, SHUTDOWN) != is_shut_down {
        // The list of taints is replaced whole, so the version must be the one that was read.
        let metadata = json!({ "resourceVersion": node.metadata.resource_version, "labels": instance.labels });
        let id = Some(provider_id(node)).filter(|id| !id.is_empty()).unwrap_or(&instance.provider_id);
        actions
            .push(Action::patch(node, json!({ "metadata": metadata, "spec": { "taints": wanted, "providerID": id } })));
    }

    actions.push(Action::Wake { after: if is_ready { READY_INTERVAL } else { UNREADY_INTERVAL } });
    actions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(spec: serde_json::Value, ready: &str) -> Node {
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        serde_json::from_value(json!({"metadata": {"name": "n"}, "spec": spec, "status": status})).unwrap()
    }

    fn taints_after(node: &Node, instance: &Instance) -> Option<serde_json::Value> {
        reconcile(node, Some(instance)).into_iter().find_map(|action| match action {
            Action::Patch { body, subresource: None, .. } => Some(body["spec"]["taints"].clone()),
            _ => None,
        })
    }

    #[test]
    fn a_node_is_deleted_only_if_it_is_silent_and_its_own_instance_is_gone() {
        let deletes = |node: &Node| reconcile(node, None).iter().any(|action| matches!(action, Action::Delete { .. }));
        let known = json!({"providerID": "aws:///z/i-1"});
        assert!(deletes(&node(known.clone(), "Unknown")));
        assert!(!deletes(&node(known.clone(), "True")));
        assert!(!deletes(&node(json!({}), "Unknown")));
        assert!(!is_managed(&node(known, "Unknown"), "metal") && !is_managed(&node(json!({}), "Unknown"), "aws"));
    }

    #[test]
    fn taints_follow_the_instance() {
        let own = json!({"key": "own", "effect": "NoSchedule"});
        let waiting = json!({"key": UNINITIALIZED, "effect": "NoSchedule"});
        let running = Instance::default();
        let stopped = Instance { is_stopped: true, ..Instance::default() };
        assert_eq!(taints_after(&node(json!({"taints": [own, waiting]}), "True"), &running), Some(json!([own])));
        let shutdown = json!([{"key": SHUTDOWN, "effect": "NoSchedule"}]);
        assert_eq!(taints_after(&node(json!({}), "Unknown"), &stopped), Some(shutdown.clone()));
        assert_eq!(taints_after(&node(json!({"taints": shutdown}), "Unknown"), &stopped), None);
        assert_eq!(taints_after(&node(json!({"taints": shutdown}), "True"), &running), Some(json!([])));
    }
}
