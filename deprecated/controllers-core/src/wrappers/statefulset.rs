//! StatefulSets: pods with stable names and claims.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, StatefulSet},
    core::v1::{PersistentVolumeClaim, Pod},
};

use crate::wrappers::conversion::cached_all;
use live::{Action, Failure};

/// What is seen of one StatefulSet.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The StatefulSet to reconcile, as cached.
    pub set: Arc<StatefulSet>,
    /// Pods in its namespace that it controls, and orphans.
    pub pods: Vec<Arc<Pod>>,
    /// The PersistentVolumeClaims of its namespace.
    pub volume_claims: Vec<Arc<PersistentVolumeClaim>>,
    /// ControllerRevisions of its namespace that it controls or that have no controller.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self) -> live::statefulset::Observed {
        live::statefulset::Observed {
            set: self.set.clone(),
            pods: cached_all(&self.pods),
            volume_claims: self.volume_claims.clone(),
            revisions: self.revisions.clone(),
            has_default_budget: false,
            failure: self.failure.clone(),
            now: self.now,
        }
    }
}

/// One step: the first thing that must happen before anything else may; with parallel management, a whole batch.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    live::statefulset::reconcile(&observed.complete())
}
