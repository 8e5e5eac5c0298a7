//! CronJobs: a Job for every time that their schedule names.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};

pub use live::cron_job::delay_after_edit;
use live::{Action, Failure};

/// What is seen of one CronJob.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The CronJob to reconcile, as cached.
    pub cron_job: Arc<CronJob>,
    /// The Jobs that it controls.
    pub jobs: Vec<Arc<Job>>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self, failure: Option<&Failure>) -> live::cron_job::Observed {
        live::cron_job::Observed {
            cron_job: self.cron_job.clone(),
            jobs: self.jobs.clone(),
            now: self.now,
            failure: failure.cloned(),
        }
    }
}

/// Deletes old Jobs, and starts what is due.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_after(observed, None)
}

/// As [`reconcile`], after an attempt that may have failed.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_after(observed: &Observed, failure: Option<&Failure>) -> Vec<Action> {
    live::cron_job::reconcile(&observed.complete(failure))
}
