//! Garbage collection of pods that no kubelet will finish.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;

#[allow(deprecated)]
pub use crate::deprecated::Home;
use crate::{action::Action, meta, node, pods};

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How long a Node must be missing before its pods are deleted (upstream's `quarantineTime`). A kubelet that registers
/// again within that time keeps them.
pub const MISSING_NODE_GRACE: Duration = Duration::from_secs(40);

/// The state of a pod's node.
#[derive(Clone, Debug)]
pub enum NodeState {
    /// The pod is bound to no node.
    None,
    /// The node exists.
    Present(Arc<Node>),
    /// A live read did not find the node.
    Absent,
}

/// What is seen of one pod.
#[derive(Debug)]
pub struct Observed {
    /// The pod.
    pub pod: Arc<Pod>,
    /// Its node.
    pub home: NodeState,
    /// The time.
    pub now: Timestamp,
}

/// Removes pods whose node is gone, whose node is declared out of service, or which were deleted before they had one.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let pod = &*observed.pod;
    match &observed.home {
        NodeState::None if meta::is_deleting(pod) => {
            // A Job may wait for the pod to end before it replaces it.
            let fail = (!pods::is_terminated(pod)).then(|| Action::patch_status(pod, json!({ "phase": "Failed" })));
            fail.into_iter().chain([Action::delete_now(pod)]).collect()
        }
        NodeState::Absent => remove(observed, "PodGC: node no longer exists"),
        NodeState::Present(home) if meta::is_deleting(pod) && node::readiness(home) != "True" => {
            let taints = home.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
            if taints.into_iter().any(|taint| taint.key == OUT_OF_SERVICE) {
                remove(observed, "PodGC: node is out of service")
            } else {
                Vec::new()
            }
        }
        NodeState::None | NodeState::Present(_) => Vec::new(),
    }
}

fn remove(observed: &Observed, message: &str) -> Vec<Action> {
    let pod = &*observed.pod;
    let mut actions = Vec::new();
    if !pods::is_terminated(pod) {
        actions.push(node::disrupt(pod, observed.now, "DeletionByPodGC", message, Some("Failed")));
    }
    actions.push(Action::delete_now(pod));
    actions
}

/// Removes the oldest terminated pods beyond a threshold; 0 keeps all.
#[must_use]
pub fn reconcile_terminated(all: &[Arc<Pod>], threshold: usize) -> Vec<Action> {
    if threshold == 0 {
        return Vec::new();
    }
    let mut ended: Vec<_> = all.iter().filter(|pod| pods::is_terminated(pod) && !meta::is_deleting(&***pod)).collect();
    let surplus = ended.len().saturating_sub(threshold);
    ended.sort_by_key(|pod| (meta::created(&***pod), meta::name(&***pod).to_owned()));
    ended.into_iter().take(surplus).map(|pod| Action::delete_now(&**pod)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_deleted_before_scheduling_fails_first() {
        let pod =
            crate::testing::parse(json!({ "metadata": { "name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z" } }));
        let actions = reconcile(&Observed { pod, home: NodeState::None, now: Timestamp::UNIX_EPOCH });
        assert_eq!(crate::testing::printed(&actions), ["patch pods p status", "delete pods p now"]);
    }
}
