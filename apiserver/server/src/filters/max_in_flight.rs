//! The two plain limits on concurrent requests that apply without priority and fairness.

use crate::flags::Flags;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};
use xebec_apiserver_core::request::Verb;

pub(super) struct MaxInFlight {
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
}

impl MaxInFlight {
    pub(super) fn new(flags: &Flags) -> Self {
        Self { reads: slots(flags.max_requests_inflight), writes: slots(flags.max_mutating_requests_inflight) }
    }

    pub(super) fn try_acquire(&self, verb: &Verb) -> Result<OwnedSemaphorePermit, TryAcquireError> {
        let is_read = matches!(verb, Verb::Get | Verb::List | Verb::Watch);
        Arc::clone(if is_read { &self.reads } else { &self.writes }).try_acquire_owned()
    }
}

/// A limit of 0 means unlimited.
fn slots(limit: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(if limit == 0 { Semaphore::MAX_PERMITS } else { limit.min(Semaphore::MAX_PERMITS) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_have_separate_limits() {
        let limits = MaxInFlight { reads: slots(0), writes: slots(1) };
        let held = [Verb::Get, Verb::List, Verb::Create, Verb::Delete].map(|verb| limits.try_acquire(&verb));
        assert_eq!(held.each_ref().map(Result::is_ok), [true, true, true, false]);

        drop(held);
        assert!(limits.try_acquire(&Verb::Delete).is_ok());
    }
}
