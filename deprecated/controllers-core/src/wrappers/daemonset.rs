//! DaemonSets: one pod on every node that takes it.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, DaemonSet},
    core::v1::{Node, Pod},
};

use crate::wrappers::conversion::cached_all;
pub use live::daemonset::Backoff;
use live::{Action, Failure};

/// What is seen of one DaemonSet.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The DaemonSet to reconcile, as cached.
    pub set: Arc<DaemonSet>,
    /// Pods in its namespace that it controls, and orphans.
    pub pods: Vec<Arc<Pod>>,
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// ControllerRevisions of its namespace that it controls or that have no controller.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self) -> live::daemonset::Observed {
        live::daemonset::Observed {
            set: self.set.clone(),
            pods: cached_all(&self.pods),
            nodes: self.nodes.clone(),
            revisions: self.revisions.clone(),
            failure: self.failure.clone(),
            now: self.now,
        }
    }
}

/// Creates missing pods, removes those that are out of place, and replaces old ones.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_with(observed, &mut Backoff::default())
}

/// As [`reconcile`], with a back-off that the caller keeps.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_with(observed: &Observed, backoff: &mut Backoff) -> Vec<Action> {
    live::daemonset::reconcile(&observed.complete(), backoff)
}
