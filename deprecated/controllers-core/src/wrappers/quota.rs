//! Recalculates a ResourceQuota's usage.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use xebec_api::GroupResource;
use xebec_cached_pod::CachedPod;

use live::Action;
pub use live::quota::{Found, Need, is_outdated, need};

/// What is seen of one quota.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The quota, read before the objects.
    pub quota: Value,
    /// What there is of every resource that it limits.
    pub found: Vec<(GroupResource, Found)>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self, unlisted: Vec<GroupResource>) -> live::quota::Observed {
        live::quota::Observed {
            quota: self.quota.clone(),
            found: self.found.clone(),
            now: self.now,
            unlisted,
            classes: Vec::new(),
        }
    }
}

/// Stores the usage if it has changed.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_except(observed, &[])
}

/// As [`reconcile`]. The resources that could not be listed keep their stored usage, and are tried again.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_except(observed: &Observed, unlisted: &[GroupResource]) -> Vec<Action> {
    live::quota::reconcile(&observed.complete(unlisted.to_vec()))
}

/// Whether an update of a pod may free quota: it ends, leaves the `NotTerminating` scope, has been resized, or names its
/// extended claim.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn may_use_less(old: &Pod, new: &Pod) -> bool {
    live::quota::may_use_less(&CachedPod::from(old), &CachedPod::from(new))
}
