//! Whether the calls to a webhook or a kubelet keep failing. It may be ready all the same, as with a wrong `caBundle`.

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde::Serialize;

/// Calls that must fail in a row. A single one fails when a webhook's pod is replaced.
const FAILURES_MIN: u32 = 3;
/// Time for which failed calls count. Only another call would show a repair, and it may never come.
const REMEMBERED: SignedDuration = SignedDuration::from_secs(120);
/// The error may quote the response.
const ERROR_CHARS_MAX: usize = 300;

/// The calls that have failed since the last that did not.
#[derive(Clone, Serialize)]
pub struct Failures {
    count: u32,
    since: Timestamp,
    last: Timestamp,
    error: String,
}

#[derive(Default)]
pub struct FailedCalls(Mutex<Option<Failures>>);

impl FailedCalls {
    pub fn record(&self, error: Option<&String>, now: Timestamp) {
        let mut failures = self.0.lock();
        let before = failures.take();
        *failures = error.map(|error| Failures {
            count: before.as_ref().map_or(1, |before| before.count.saturating_add(1)),
            since: before.map_or(now, |before| before.since),
            last: now,
            error: error.chars().take(ERROR_CHARS_MAX).collect(),
        });
    }

    pub(super) fn is_forgotten(&self, now: Timestamp) -> bool {
        self.0.lock().as_ref().is_none_or(|failures| now.duration_since(failures.last) > REMEMBERED)
    }

    pub fn lasting(&self, now: Timestamp) -> Option<Failures> {
        let failures = self.0.lock().clone()?;
        (failures.count >= FAILURES_MIN && now.duration_since(failures.last) <= REMEMBERED).then_some(failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_and_recent_failures_count_and_one_success_ends_them() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let error = "timed out".to_owned();
        let calls = FailedCalls::default();

        calls.record(Some(&error), at(1));
        calls.record(Some(&error), at(2));
        assert!(calls.lasting(at(2)).is_none());

        calls.record(Some(&error), at(3));
        assert_eq!(calls.lasting(at(4)).unwrap().since, at(1));
        assert!(calls.lasting(at(4) + REMEMBERED).is_none());

        calls.record(None, at(5));
        assert!(calls.lasting(at(5)).is_none());
    }
}
