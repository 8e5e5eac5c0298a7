//! A clock that stands still while this process does not run.
//!
//! After a stall, such as a throttled cgroup or a migrated virtual machine, timers expire before the messages that arrived
//! meanwhile are read. By the real clock the member would blame its peers for its own silence. etcd gets the same effect by
//! counting ticks.

use std::time::Duration;

use tokio::time::Instant;

/// Time for which the process has run since the member started.
pub(crate) type RunningTime = Duration;

#[derive(Debug)]
pub(super) struct RunningClock {
    last_tick: Instant,
    at_last_tick: RunningTime,
    /// The time after the last tick by which the next one is due.
    interval: Duration,
}

impl RunningClock {
    pub fn new(now: Instant, interval: Duration) -> Self {
        Self { last_tick: now, at_last_tick: Duration::ZERO, interval }
    }

    pub fn read(&self, now: Instant) -> RunningTime {
        self.at_last_tick + now.saturating_duration_since(self.last_tick).min(self.interval)
    }

    /// How late a tick at `now` is.
    pub fn lateness(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.last_tick + self.interval)
    }

    /// Records that the process runs. The next tick is due after `interval`.
    pub fn tick(&mut self, now: Instant, interval: Duration) {
        *self = Self { last_tick: now, at_last_tick: self.read(now), interval };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(25);

    #[test]
    fn a_stall_counts_as_one_interval_even_before_the_next_tick() {
        let start = Instant::now();
        let mut clock = RunningClock::new(start, INTERVAL);
        assert_eq!(clock.lateness(start + INTERVAL), Duration::ZERO);
        clock.tick(start + INTERVAL, INTERVAL);

        let resumed = start + INTERVAL * 100;
        assert_eq!(clock.read(resumed), INTERVAL * 2);
        assert_eq!(clock.lateness(resumed), INTERVAL * 98);
        clock.tick(resumed, INTERVAL);
        assert_eq!(clock.read(resumed + INTERVAL / 5), INTERVAL * 2 + INTERVAL / 5);
    }
}
