//! Periodic checks that wake their thread together.
//!
//! In an idle member a wake-up costs far more than the check that it is for. So all checks are due at multiples of their period since
//! the member's start, and their periods are multiples of 100 ms by default.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

#[derive(Debug)]
pub(crate) struct PollGrid {
    origin: Instant,
}

impl PollGrid {
    pub fn new() -> Self {
        Self { origin: Instant::now() }
    }

    /// The first multiple of `period` after `now`.
    pub fn next(&self, now: Instant, period: Duration) -> Instant {
        let since_last = (now - self.origin).as_nanos() % period.as_nanos().max(1);
        now + period - Duration::from_nanos(u64::try_from(since_last).unwrap_or(0))
    }

    /// Sleeps for at most `period`.
    pub async fn tick(&self, period: Duration) {
        sleep_until(self.next(Instant::now(), period)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_begin_apart_are_due_together() {
        let grid = PollGrid::new();
        let at = |millis| grid.origin + Duration::from_millis(millis);

        assert_eq!(grid.next(at(930), Duration::from_millis(100)), at(1_000));
        assert_eq!(grid.next(at(17), Duration::from_secs(1)), at(1_000));
        assert_eq!(grid.next(at(1_000), Duration::from_secs(1)), at(2_000));
    }
}
