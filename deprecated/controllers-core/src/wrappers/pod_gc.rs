//! Garbage collection of pods that no kubelet will finish.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::wrappers::conversion::{cached, cached_all, with_whole_conditions};
use live::Action;
pub use live::pod_gc::{MISSING_NODE_GRACE, NodeState};

/// Former name of [`NodeState`].
#[deprecated(note = "renamed to `NodeState`")]
pub type Home = live::pod_gc::NodeState;

/// What is seen of one pod.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The pod to reconcile, as cached.
    pub pod: Arc<Pod>,
    /// What is known of the node that the pod is bound to.
    pub home: NodeState,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self) -> live::pod_gc::Observed {
        live::pod_gc::Observed { pod: cached(&self.pod), home: self.home.clone(), now: self.now }
    }
}

/// Removes pods whose node is gone, whose node is declared out of service, or which were deleted before they had one.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    with_whole_conditions(live::pod_gc::reconcile(&observed.complete()), [&*observed.pod])
}

/// Removes terminated pods beyond a threshold, evicted ones first and then the oldest; 0 keeps all.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_terminated(all: &[Arc<Pod>], threshold: usize) -> Vec<Action> {
    live::pod_gc::reconcile_terminated(&cached_all(all), threshold)
}
