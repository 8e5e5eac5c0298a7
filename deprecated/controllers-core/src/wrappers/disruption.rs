//! PodDisruptionBudgets: how many pods may be evicted.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::{core::v1::Pod, policy::v1::PodDisruptionBudget};
use xebec_cached_pod::CachedPod;

use crate::wrappers::conversion::{cached, with_whole_conditions};
use live::Action;
pub use live::disruption::{Owner, needs_owners};

/// What is seen of one budget.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The budget to reconcile, as cached.
    pub budget: Arc<PodDisruptionBudget>,
    /// The selected pods with their controllers; [`needs_owners`] says whether those matter.
    pub pods: Vec<(Arc<Pod>, Owner)>,
    /// When each entry of `status.disruptedPods` was first observed. The entry's own time is by the API server's clock, whose
    /// skew may exceed the timeout.
    pub evicted: BTreeMap<String, Timestamp>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self) -> live::disruption::Observed {
        live::disruption::Observed {
            budget: self.budget.clone(),
            pods: self.pods.iter().map(|(pod, owner)| (cached(pod), owner.clone())).collect(),
            evicted: self.evicted.clone(),
            now: self.now,
        }
    }
}

/// Whether a budget selects a pod.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn selects(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    live::disruption::selects(budget, &CachedPod::from(pod))
}

/// Recomputes the budget's status, and writes it if it changed.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    live::disruption::reconcile(&observed.complete())
}

/// Whether a pod is marked as the target of a disruption that has not come yet.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn is_target(pod: &Pod) -> bool {
    live::disruption::is_target(&CachedPod::from(pod))
}

/// Takes the mark of a disruption off a pod that was not deleted after all. `since` is when the mark was first seen.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn clear_stale_target(pod: &Pod, since: Timestamp, now: Timestamp) -> Vec<Action> {
    with_whole_conditions(live::disruption::clear_stale_target(&CachedPod::from(pod), since, now), [pod])
}

/// Former name of [`clear_stale_target`].
#[deprecated(note = "renamed to `clear_stale_target`")]
#[must_use]
pub fn spare(pod: &Pod, since: Timestamp, now: Timestamp) -> Vec<Action> {
    clear_stale_target(pod, since, now)
}
