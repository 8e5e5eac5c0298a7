//! Garbage collection of pods that no kubelet will finish.
//!
//! `reconcile` deletes a pod, without a grace period, if its node does not exist, or if it is terminating and either
//! has no node or one that is not ready and tainted `out-of-service`. `reconcile_terminated` deletes terminated pods
//! beyond a threshold, evicted ones first, then the oldest.
//!
//! - The pod is set to `Failed` before it is deleted, because a Job may wait for that before it replaces the pod.
//! - The caller may report a node as absent only after `MISSING_NODE_GRACE` and a live read, so that a kubelet that
//!   registers again keeps its pods.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use xebec_api::typed::enums::PodPhase;
use xebec_cached_pod::CachedPod;

use crate::{action::Action, meta, node, pod_conditions::with_disruption};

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
    /// The pod to reconcile, as cached.
    pub pod: Arc<CachedPod>,
    /// What is known of the node that the pod is bound to.
    pub home: NodeState,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Removes pods whose node is gone, whose node is declared out of service, or which were deleted before they had one.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let pod = &*observed.pod;
    let is_garbage = match &observed.home {
        NodeState::None => meta::is_deleting(pod),
        NodeState::Present(home) => meta::is_deleting(pod) && is_out_of_service(home),
        NodeState::Absent => true,
    };
    if !is_garbage {
        return Vec::new();
    }
    if pod.is_terminated() {
        // Deleting it again would change nothing: it goes with its last finalizer.
        let is_held = pod.metadata.deletion_grace_period_seconds == Some(0)
            && pod.metadata.finalizers.iter().flatten().next().is_some();
        return if is_held { Vec::new() } else { vec![Action::delete_now(pod)] };
    }

    // A Job may wait for the pod to end before it replaces it.
    let mut status = json!({ "phase": "Failed", "observedGeneration": pod.metadata.generation });
    if matches!(observed.home, NodeState::Absent) {
        let conditions = with_disruption(pod, observed.now, "DeletionByPodGC", "PodGC: node no longer exists");
        status["conditions"] = json!(conditions);
    }
    vec![node::patch_pod_status(pod, status), Action::delete_now(pod)]
}

fn is_out_of_service(home: &Node) -> bool {
    let mut taints = home.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    !node::is_ready(home) && taints.any(|taint| taint.key == OUT_OF_SERVICE)
}

fn is_evicted(pod: &CachedPod) -> bool {
    pod.status.phase == Some(PodPhase::Failed) && pod.status.reason.as_deref() == Some("Evicted")
}

/// Removes terminated pods beyond a threshold, evicted ones first and then the oldest; 0 keeps all.
#[must_use]
pub fn reconcile_terminated(all: &[Arc<CachedPod>], threshold: usize) -> Vec<Action> {
    if threshold == 0 {
        return Vec::new();
    }
    let mut ended: Vec<_> = all.iter().filter(|pod| pod.is_terminated() && !meta::is_deleting(&***pod)).collect();
    let surplus = ended.len().saturating_sub(threshold);
    ended.sort_by_key(|&pod| (!is_evicted(pod), meta::created(&**pod), meta::name(&**pod)));
    ended.into_iter().take(surplus).map(|pod| Action::delete_now(&**pod)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{parse, printed, written};

    #[test]
    fn a_pod_deleted_before_scheduling_fails_first() {
        let pod = parse(json!({ "metadata": { "name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z" } }));
        let actions = reconcile(&Observed { pod, home: NodeState::None, now: Timestamp::UNIX_EPOCH });
        assert_eq!(printed(&actions), ["patch pods p status", "delete pods p now"]);
    }

    #[test]
    fn only_a_missing_node_makes_a_disruption_target() {
        let down = parse(json!({ "spec": { "taints": [{ "key": OUT_OF_SERVICE, "effect": "NoExecute" }] } }));
        for (home, is_target) in [(NodeState::Absent, true), (NodeState::Present(down), false)] {
            let pod = parse(json!({ "metadata": { "generation": 2, "deletionTimestamp": "2026-01-01T00:00:00Z" } }));
            let actions = reconcile(&Observed { pod, home, now: Timestamp::UNIX_EPOCH });
            assert_eq!(written(&actions)["status"]["observedGeneration"], 2);
            assert_eq!(written(&actions)["status"]["conditions"].is_array(), is_target);
        }
    }

    #[test]
    fn evicted_pods_are_collected_first() {
        let pods = [("a", ""), ("b", "Evicted")].map(|(name, reason)| {
            parse::<CachedPod>(
                json!({ "metadata": { "name": name }, "status": { "phase": "Failed", "reason": reason } }),
            )
        });
        assert_eq!(printed(&reconcile_terminated(&pods, 1)), ["delete pods b now"]);
    }
}
