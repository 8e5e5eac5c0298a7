//! Deployments: ReplicaSets that replace each other, step by step.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::Pod,
};

use crate::wrappers::conversion::cached_all;
pub use live::deployment::{DESIRED_REPLICAS, MAX_REPLICAS, REVISION, template_hash};
use live::{Action, Failure};

/// What a Deployment's reconciliation sees.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The Deployment to reconcile, as cached.
    pub deployment: Arc<Deployment>,
    /// ReplicaSets in its namespace that it controls, and orphans.
    pub replica_sets: Vec<Arc<ReplicaSet>>,
    /// Pods of those ReplicaSets, which `Recreate` waits for.
    pub pods: Vec<Arc<Pod>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self) -> live::deployment::Observed {
        live::deployment::Observed {
            deployment: self.deployment.clone(),
            replica_sets: self.replica_sets.clone(),
            pods: cached_all(&self.pods),
            failure: self.failure.clone(),
            now: self.now,
        }
    }
}

/// One step of a rollout.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_among(observed, |_| false)
}

/// As [`reconcile`], but counts a collision instead of creating a ReplicaSet whose name `is_foreign`.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_among(observed: &Observed, is_foreign: impl Fn(&str) -> bool) -> Vec<Action> {
    live::deployment::reconcile(&observed.complete(), is_foreign)
}
