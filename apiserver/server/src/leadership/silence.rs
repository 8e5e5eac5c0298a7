//! When a leader's lease has not been renewed for too long (ADR 0115).
//!
//! A missing renewal proves nothing if the store was out of reach, or if all masters are slow. So it counts only after the
//! [silence](Timeouts::silence) that the store's latencies allow, during which this server's own requests were answered. Those
//! latencies do not show a load on the API servers, where a renewal waits behind thousands of watches. This server's own requests
//! wait behind them too, so their delays extend the time.

use crate::store::{StoreError, Timeouts};
use crate::ticks::until_tick;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The bounds of the pause between two reads of the leader's lease.
const AGE_POLL_MIN: Duration = Duration::from_millis(200);
const AGE_POLL_MAX: Duration = Duration::from_secs(3);
/// The store reports a lease's age in whole seconds.
const AGE_RESOLUTION: Duration = Duration::from_secs(1);
/// A delay counts if so many of the last reads have met it. One failover of the store must not slow that of a leadership.
const RECURRENCES_MIN: usize = 3;
const READS_REMEMBERED: usize = 20;
/// The worst delay of a saturated server is several times its usual one, and the leader's server is the busiest.
const DELAY_FACTOR: u32 = 8;

/// Waits until the leader counts as failed. `read_age` gives the time since the lease was renewed, or `None` if it is gone.
pub(super) async fn wait_for_silence<Read>(timeouts: &Timeouts, read_age: impl Fn() -> Read)
where
    Read: Future<Output = Result<Option<Duration>, StoreError>>,
{
    let mut answered_since = Instant::now();
    let mut due = Instant::now();
    let mut delays = Delays::default();

    loop {
        let asked = Instant::now();
        let age = read_age().await;
        match age {
            Ok(None) => return,
            Ok(Some(_)) => delays.record(due.elapsed()),
            Err(_) => {}
        }

        let silence = timeouts.silence();
        if age.is_err() || asked.elapsed() > silence / 2 {
            answered_since = Instant::now();
        }

        let age = age.ok().flatten().unwrap_or_default();
        let age_max = silence + delays.recurring() * DELAY_FACTOR;
        if age.as_secs() >= age_max.as_secs() && answered_since.elapsed() >= silence {
            return;
        }

        let pause = silence.saturating_sub(age + AGE_RESOLUTION).clamp(AGE_POLL_MIN, AGE_POLL_MAX);
        due = Instant::now() + until_tick(pause).max(AGE_POLL_MIN);
        tokio::time::sleep_until(due).await;
        // This process was stalled, and perhaps the leader's was too.
        if due.elapsed() > silence / 2 {
            answered_since = Instant::now();
        }
    }
}

/// For each of the last reads, the time from when it was due until its response.
#[derive(Default)]
struct Delays(VecDeque<Duration>);

impl Delays {
    fn record(&mut self, delay: Duration) {
        self.0.push_front(delay);
        self.0.truncate(READS_REMEMBERED);
    }

    fn recurring(&self) -> Duration {
        let mut delays = Vec::from(self.0.clone());
        delays.sort_unstable();
        delays.into_iter().nth_back(RECURRENCES_MIN - 1).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// The seconds until a leader that renews until `last_renewal` counts as failed, with a store that fails until `store_back`.
    async fn seconds_until_failed(last_renewal: u64, store_back: u64) -> u64 {
        let start = Instant::now();
        let read_age = || async move {
            let now = start.elapsed().as_secs();
            if now < store_back {
                return Err(StoreError::Unavailable("no leader".into()));
            }
            Ok(Some(Duration::from_secs(now.saturating_sub(last_renewal))))
        };

        wait_for_silence(&Timeouts::default(), read_age).await;
        start.elapsed().as_secs()
    }

    /// The age at which a lease counts as silent whose renewals end with the 30th read, if each read takes `millis(its number)`.
    async fn age_when_failed(millis: fn(u32) -> u64) -> u64 {
        let reads = Cell::new(0);
        let renewed = Cell::new(Instant::now());
        let read_age = || async {
            reads.set(reads.get() + 1);
            tokio::time::advance(Duration::from_millis(millis(reads.get()))).await;
            if reads.get() <= 30 {
                renewed.set(Instant::now());
            }
            Ok(Some(Duration::from_secs(renewed.get().elapsed().as_secs())))
        };

        wait_for_silence(&Timeouts::default(), read_age).await;
        renewed.get().elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_leader_has_failed_only_after_the_store_has_answered_for_as_long() {
        assert_eq!(seconds_until_failed(60, 0).await, 62);
        assert!((10..=11).contains(&seconds_until_failed(0, 9).await), "the last failure was between 8 and 9 s");
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_may_be_silent_for_longer_while_this_server_is_often_late() {
        assert_eq!(age_when_failed(|read| if read % 4 == 0 { 400 } else { 5 }).await, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn rare_delays_and_past_ones_do_not_slow_a_failover() {
        assert_eq!(age_when_failed(|read| if matches!(read, 28 | 29) { 900 } else { 5 }).await, 2);
        assert_eq!(age_when_failed(|read| if read <= 10 { 900 } else { 5 }).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_is_gone_is_noticed_without_the_watch() {
        let timeouts = Timeouts::default();
        assert!(tokio::time::timeout(AGE_POLL_MIN, wait_for_silence(&timeouts, async || Ok(None))).await.is_ok());
    }
}
