//! The end of a namespace: its contents first, then its finalizer.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Pod};

use crate::wrappers::conversion::cached_all;
pub use live::namespace::Remaining;
use live::{Action, Failure};

/// What is seen of a namespace that is being deleted.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The namespace to reconcile, as cached.
    pub namespace: Arc<Namespace>,
    /// The remaining objects by kind, from live reads; kinds without any are left out.
    pub remaining: Vec<Remaining>,
    /// Groups and kinds that could not be listed, with the errors.
    pub failures: Vec<String>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self, failure: Option<&Failure>) -> live::namespace::Observed {
        live::namespace::Observed {
            namespace: self.namespace.clone(),
            remaining: self.remaining.clone(),
            failures: self.failures.clone(),
            now: self.now,
            failure: failure.cloned(),
        }
    }
}

/// Deletes pods first and everything else next, and finalizes an empty namespace.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_after(observed, None)
}

/// As [`reconcile`], after an attempt that may have failed.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_after(observed: &Observed, failure: Option<&Failure>) -> Vec<Action> {
    live::namespace::reconcile(&observed.complete(failure))
}

/// The failure to report when pods outlast their grace period although no finalizer holds them.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn overdue_pods(observed: &Observed, cached: &[Arc<Pod>]) -> Option<Failure> {
    live::namespace::overdue_pods(&observed.complete(None), &cached_all(cached))
}

/// Deletes the Jobs ahead of their turn if only they keep the last pods.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn release_job_pods(observed: &Observed, cached: &[Arc<Pod>]) -> Option<Action> {
    live::namespace::release_job_pods(&observed.complete(None), &cached_all(cached))
}
