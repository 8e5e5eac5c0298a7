//! HorizontalPodAutoscalers: replica counts from resource usage.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::{autoscaling::v2::HorizontalPodAutoscaler, core::v1::Pod};
use serde_json::Value;

use crate::wrappers::conversion::cached_all;
pub use live::autoscaler::{Scale, ScaleHistory, Unavailable, Usage};
use live::{Action, Failure};

/// Former name of [`ScaleHistory`].
#[deprecated(note = "renamed to `ScaleHistory`")]
pub type Past = ScaleHistory;

/// What is seen of one autoscaler.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The autoscaler to reconcile, as cached.
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    /// The target's scale, or why it is unavailable.
    pub scale: Result<Scale, String>,
    /// The workload's pods.
    pub pods: Vec<Arc<Pod>>,
    /// What their containers use, by the pod's UID and the container's name; of pods that are missing, nothing is known.
    pub usage: BTreeMap<String, BTreeMap<String, Usage>>,
    /// What was recommended and done lately.
    pub past: ScaleHistory,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self, lookups: &Lookups) -> live::autoscaler::Observed {
        live::autoscaler::Observed {
            autoscaler: self.autoscaler.clone(),
            scale: self.scale.clone(),
            pods: cached_all(&self.pods),
            usage: self.usage.clone(),
            past: self.past.clone(),
            now: self.now,
            metrics: lookups.metrics.clone(),
            rivals: lookups.rivals.clone(),
            failure: lookups.failure.clone(),
        }
    }
}

/// What else is looked up for one autoscaler.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Lookups {
    /// The adapters' responses, by the position in `spec.metrics`.
    pub metrics: BTreeMap<usize, Result<Value, Unavailable>>,
    /// The names of other autoscalers of the same pods. They would undo each other's work, so none scales.
    pub rivals: Vec<String>,
    /// Why the last reconcile failed.
    pub failure: Option<Failure>,
}

/// Scales if need be. The second value is the `past` of the next reconcile.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> (Vec<Action>, ScaleHistory) {
    reconcile_with(observed, &Lookups::default())
}

/// As [`reconcile`], with custom and external metrics.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_with(observed: &Observed, lookups: &Lookups) -> (Vec<Action>, ScaleHistory) {
    live::autoscaler::reconcile(&observed.complete(lookups))
}
