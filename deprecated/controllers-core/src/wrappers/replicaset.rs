//! ReplicaSets and ReplicationControllers: a number of pods of one template.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::wrappers::conversion::cached_all;
pub use live::replicaset::{BURST_PODS_MAX, Replicating};
use live::{Action, Failure};

/// What a ReplicaSet's reconciliation sees.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed<O> {
    /// The ReplicaSet or ReplicationController.
    pub owner: Arc<O>,
    /// The pods that it controls, and the orphans in its namespace.
    pub pods: Vec<Arc<Pod>>,
    /// Pods of its siblings under the same controller, which make a node crowded.
    pub related: Vec<Arc<Pod>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl<O> Observed<O> {
    fn complete(&self) -> live::replicaset::Observed<O> {
        live::replicaset::Observed {
            owner: self.owner.clone(),
            pods: cached_all(&self.pods),
            related: cached_all(&self.related),
            failure: self.failure.clone(),
            now: self.now,
        }
    }
}

/// Status first, since creations may fail; then as many creations or deletions as the difference asks for.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub fn reconcile<O: Replicating>(observed: &Observed<O>) -> Vec<Action>
where
    O::Scope: 'static,
{
    live::replicaset::reconcile(&observed.complete())
}
