//! Jobs: pods that run to their end, a number of times.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use xebec_cached_pod::CachedPod;

use crate::wrappers::conversion::cached_all;
pub use live::job::{Backoff, ended};
use live::{Action, Failure};

/// What is seen of one Job.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The Job to reconcile, as cached.
    pub job: Arc<Job>,
    /// Pods in its namespace that it controls, and orphans.
    pub pods: Vec<Arc<Pod>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self) -> live::job::Observed {
        live::job::Observed {
            job: self.job.clone(),
            pods: cached_all(&self.pods),
            may_be_moved: false,
            failure: self.failure.clone(),
            now: self.now,
        }
    }
}

/// Counts the pods that ended, and keeps as many running as are still needed.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_with(observed, &mut Backoff::default())
}

/// As [`reconcile`], with a back-off that the caller keeps.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_with(observed: &Observed, backoff: &mut Backoff) -> Vec<Action> {
    live::job::reconcile(&observed.complete(), backoff)
}

/// Whether the pod has the finalizer that keeps it until its Job has counted it.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn is_tracked(pod: &Pod) -> bool {
    live::job::is_tracked(&CachedPod::from(pod))
}

/// Removes the finalizer from pods that no Job will count: they were orphaned or released, or their Job is gone.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn release<'p>(job: Option<&Job>, pods: impl IntoIterator<Item = &'p Arc<Pod>>) -> Vec<Action> {
    live::job::release(job, &cached_all(pods))
}
