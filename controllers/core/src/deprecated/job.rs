//! Jobs: pods that run to their end, a number of times.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};

pub use crate::internal::job::{Backoff, ended, is_tracked, release};
use crate::{Action, Failure, internal::job as internal};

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
    fn complete(&self) -> internal::Observed {
        internal::Observed {
            job: self.job.clone(),
            pods: self.pods.clone(),
            release: xebec_api::internal::Release::OLDEST,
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
    internal::reconcile(&observed.complete(), backoff)
}
