//! The delay that a member keeps meeting, of round trips or of its own timers. A single outage or pause is no sign of slow
//! hardware and must not slow the next failover, so a delay counts only once it has recurred.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Delays that begin this close together are one event: a stall is seen by several timers or heartbeats.
const EVENT_SPAN: Duration = Duration::from_millis(500);
/// How long an event is remembered. With [`EVENT_SPAN`] this bounds their number.
const WINDOW: Duration = Duration::from_secs(20);
/// The events of the window that must have reached a delay.
const RECURRENCES_MIN: usize = 3;

#[derive(Debug, Default)]
pub(super) struct RecurringDelay {
    /// When each event was first seen, and its longest delay. The oldest is first.
    events: VecDeque<(Instant, Duration)>,
}

impl RecurringDelay {
    pub fn record(&mut self, now: Instant, delay: Duration) {
        self.forget_old_events(now);
        match self.events.back_mut() {
            Some((seen, longest)) if now - *seen < EVENT_SPAN => *longest = delay.max(*longest),
            _ => self.events.push_back((now, delay)),
        }
    }

    pub fn get(&mut self, now: Instant) -> Duration {
        self.forget_old_events(now);

        let mut delays: Vec<_> = self.events.iter().map(|(_, delay)| *delay).collect();
        delays.sort_unstable();
        delays.into_iter().nth_back(RECURRENCES_MIN - 1).unwrap_or_default()
    }

    /// Whether the window had no delay at all, when it was last looked at.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    fn forget_old_events(&mut self, now: Instant) {
        while self.events.front().is_some_and(|(seen, _)| now - *seen > WINDOW) {
            self.events.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_counts_from_its_third_occurrence_until_the_window_has_passed() {
        let start = Instant::now();
        let millis = Duration::from_millis;
        let mut delay = RecurringDelay::default();

        for seen in [0, 1, 2] {
            delay.record(start + millis(seen), millis(4_000));
        }
        delay.record(start + millis(1_000), millis(100));
        assert_eq!(delay.get(start + millis(1_000)), Duration::ZERO, "one pause and one delay");

        delay.record(start + millis(2_000), millis(300));
        assert_eq!(delay.get(start + millis(2_000)), millis(100));
        assert_eq!(delay.get(start + WINDOW + millis(1)), Duration::ZERO);
    }
}
