//! The election timeout in effect, and when a silence has lasted too long (ADR 0115).
//!
//! `--election-timeout` is the floor, and holds on good hardware. Two things extend it:
//!
//! - Recurring delays of heartbeats or of this member's own timers, as on long links and throttled CPUs. The leader sees every
//!   follower's delay, and announces its timeout, so that all members wait about equally long.
//! - A vote that took long to save. An election is four such saves in a row, on two members, during which nobody sends anything.
//!
//! Slow syncs alone do not extend it, since heartbeats wait for no disk.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    clock::{RunningClock, RunningTime},
    delays::RecurringDelay,
    poll_grid::PollGrid,
};

/// The ceiling, unless the floor is above half of it. After so long a silence, a failover still ends within a client's 10 s.
const CEILING: Duration = Duration::from_secs(5);
/// The share of the floor by which a healthy machine may be late.
const TOLERATED_PART: u32 = 10;
/// What a recurring delay beyond that adds to the timeout. It is large because a throttled process's worst delay is many times
/// its usual one, and because fast failover is worth little on such a machine.
const DELAY_FACTOR: u32 = 32;
/// After saving a vote a member waits for so many more saves: the other side's, with a margin.
const VOTE_SAVES_AWAITED: u32 = 3;
/// A save that took longer than this met a stall, not a slow disk.
const VOTE_SAVE_MAX: Duration = Duration::from_secs(5);
/// Checks of the leader's liveness in one election timeout.
const TICKS_PER_TIMEOUT: u32 = 16;
/// The same while nothing has been late. Of a stall, up to one tick counts as running time: with a heartbeat's interval, that is still
/// under half a timeout.
const PUNCTUAL_TICKS_PER_TIMEOUT: u32 = 4;

/// The longest election timeout of a member whose `--election-timeout` is `floor`.
pub fn election_timeout_max(floor: Duration) -> Duration {
    CEILING.max(floor * 2)
}

#[derive(Debug)]
pub(crate) struct ElectionTimer {
    floor: Duration,
    heartbeat_interval: Duration,
    pub grid: PollGrid,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    clock: RunningClock,
    delay: RecurringDelay,
    /// From this member's own measurements, as of the last tick.
    measured: Duration,
    /// The leader's measurement, from its last heartbeat.
    announced: Duration,
    /// When the last vote was saved, and how long that took.
    vote_saved: Option<(RunningTime, Duration)>,
}

impl ElectionTimer {
    pub fn new(floor: Duration, heartbeat_interval: Duration) -> Self {
        let state = State {
            clock: RunningClock::new(Instant::now(), floor / TICKS_PER_TIMEOUT),
            delay: RecurringDelay::default(),
            measured: floor,
            announced: floor,
            vote_saved: None,
        };
        Self { floor, heartbeat_interval, grid: PollGrid::new(), state: Mutex::new(state) }
    }

    pub fn floor(&self) -> Duration {
        self.floor
    }

    pub fn ceiling(&self) -> Duration {
        election_timeout_max(self.floor)
    }

    /// The election timeout in effect.
    pub fn timeout(&self) -> Duration {
        let state = self.state.lock();
        state.measured.max(state.announced)
    }

    /// What a leader announces. It leaves out what was announced to it, or a timeout would never shrink.
    pub fn measured(&self) -> Duration {
        self.state.lock().measured
    }

    pub fn now(&self) -> RunningTime {
        self.state.lock().clock.read(Instant::now())
    }

    /// Advances the clock and updates the timeout. Returns when the next tick is due.
    pub fn tick(&self) -> Instant {
        let now = Instant::now();
        let lateness = self.state.lock().clock.lateness(now);
        self.record_delay(lateness);

        let mut state = self.state.lock();
        let excess = state.delay.get(now).saturating_sub(self.tolerance());
        state.measured = (self.floor + excess * DELAY_FACTOR).min(self.ceiling());

        let is_punctual = state.delay.is_empty() && state.announced == self.floor;
        let due = if is_punctual {
            self.grid.next(now, self.floor / PUNCTUAL_TICKS_PER_TIMEOUT)
        } else {
            // A whole interval: only that much of each stall counts, so shorter ones would delay a throttled member's election.
            now + state.measured.max(state.announced) / TICKS_PER_TIMEOUT
        };

        // Timers fire up to a millisecond late even on an idle machine, which must not slow the clock.
        state.clock.tick(now, due - now + self.tolerance() / 4);
        due
    }

    /// Records a heartbeat's round trip, or the time between two heartbeats.
    pub fn record_heartbeat(&self, time: Duration) {
        self.record_delay(time.saturating_sub(self.heartbeat_interval));
    }

    /// Adopts the timeout that the leader announces. A new leader passes the floor, to drop its predecessor's.
    pub fn set_announced(&self, timeout: Duration) {
        self.state.lock().announced = timeout.clamp(self.floor, self.ceiling());
    }

    pub fn record_vote_saved(&self, took: Duration) {
        let now = self.now();
        self.state.lock().vote_saved = Some((now, took.min(VOTE_SAVE_MAX)));
    }

    /// How long the last vote took to save.
    pub fn last_vote_save(&self) -> Duration {
        self.state.lock().vote_saved.map_or(Duration::ZERO, |(_, took)| took)
    }

    /// The time left until a silence that began at `heard` has lasted for `timeouts` election timeouts. A vote that was saved
    /// since then restarts it.
    pub fn time_left(&self, heard: RunningTime, timeouts: u32) -> Duration {
        let since = match self.state.lock().vote_saved {
            Some((saved, took)) if saved >= heard => saved + took * VOTE_SAVES_AWAITED,
            _ => heard,
        };
        (since + self.timeout() * timeouts).saturating_sub(self.now())
    }

    fn tolerance(&self) -> Duration {
        self.floor / TOLERATED_PART
    }

    fn record_delay(&self, delay: Duration) {
        if delay > self.tolerance() {
            self.state.lock().delay.record(Instant::now(), delay);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const FLOOR: Duration = Duration::from_millis(400);
    const HEARTBEAT: Duration = Duration::from_millis(80);

    /// Ticks on time for `time`, with a heartbeat's round trip at each tick.
    async fn run(timer: &ElectionTimer, time: Duration, round_trip: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            timer.record_heartbeat(round_trip);
            advance(timer.tick() - Instant::now()).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_rises_on_a_long_link_and_returns_to_the_floor() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        run(&timer, Duration::from_secs(5), Duration::from_millis(100)).await;
        assert_eq!(timer.timeout(), FLOOR);

        run(&timer, Duration::from_secs(2), Duration::from_millis(300)).await;
        assert_eq!(timer.timeout(), CEILING);

        run(&timer, Duration::from_secs(21), Duration::from_millis(1)).await;
        assert_eq!(timer.timeout(), FLOOR);
    }

    #[tokio::test(start_paused = true)]
    async fn one_pause_neither_raises_the_timeout_nor_counts_as_the_leaders_silence() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        let heard = timer.now();

        advance(Duration::from_secs(3)).await;
        timer.tick();

        assert_eq!(timer.timeout(), FLOOR);
        assert!(timer.time_left(heard, 1) > FLOOR / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn ticks_are_rare_until_one_is_late() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        assert_eq!(timer.tick() - Instant::now(), FLOOR / PUNCTUAL_TICKS_PER_TIMEOUT);

        // Off the grid, which must not shorten the next interval.
        advance(FLOOR + Duration::from_millis(7)).await;
        assert_eq!(timer.tick() - Instant::now(), FLOOR / TICKS_PER_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slowly_saved_vote_extends_the_wait_until_a_leader_is_heard() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        let before = timer.now();

        timer.record_vote_saved(Duration::from_secs(1));
        assert_eq!(timer.time_left(before, 1), Duration::from_secs(3) + FLOOR);

        advance(timer.tick() - Instant::now()).await;
        assert_eq!(timer.time_left(timer.now(), 1), FLOOR);
    }

    #[tokio::test(start_paused = true)]
    async fn an_announced_timeout_is_bounded_and_is_not_passed_on() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        timer.set_announced(Duration::from_secs(3_600));
        assert_eq!((timer.timeout(), timer.measured()), (CEILING, FLOOR));
    }
}
