//! The election timeout in effect, and when a silence has lasted too long (ADR 0115).
//!
//! `--election-timeout` is the floor, and holds on good hardware. Two things extend it:
//!
//! - Recurring delays: of the leader's own timers, as on a throttled CPU, and of the quickest quorum's responses, as on long links.
//!   The leader announces its timeout, so that all members wait equally long, and one slow follower sets nobody's pace. A follower
//!   that has found a quorum without the leader to be quicker waits only as long as that one needs (ADR 0190).
//! - A vote that took long to save. An election is four such saves in a row, on two members, during which nobody sends anything.
//!   The saves of the voters that it needs count too, or quick members would outbid each other for ever.
//!
//! Slow syncs alone do not extend it, since heartbeats wait for no disk.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    clock::{RunningClock, RunningTime},
    delays::RecurringDelay,
    poll_grid::PollGrid,
};

/// The ceiling, unless the floor is above half of it. After so long a silence, a failover still ends within a client's 10 s.
const CEILING: Duration = Duration::from_secs(5);
/// The share of the floor by which a healthy machine may be late.
const TOLERATED_PART: u32 = 10;
/// What a recurring lateness beyond that adds to the timeout. It is large because a throttled process's worst delay is many times
/// its usual one, and because fast failover is worth little on such a machine.
const LATENESS_FACTOR: u32 = 32;
/// The same for a round trip beyond the heartbeat interval, which varies far less.
const ROUND_TRIP_FACTOR: u32 = 8;
/// How long a leader that alone is slow may be silent, in floors: by default etcd's election timeout. Its delays may come from the
/// load of leading, which a successor would have too.
const LEADER_DELAY_FLOORS: f64 = 2.5;
/// Rounds of probes in a row after which a quorum without the leader counts as measured: one more than a delay needs to recur.
const PROBE_ROUNDS_MIN: u32 = 4;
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
    lateness: RecurringDelay,
    /// Of a quorum: from heartbeats on a leader, and from probes on a follower.
    round_trip: RecurringDelay,
    /// From this member's own measurements, as of the last tick.
    measured: Duration,
    /// The leader's measurement, from its last heartbeat. `None` on a leader, and before the first.
    announced: Option<Duration>,
    /// Rounds of probes in a row that a quorum without the leader has answered, since the leader extended the timeout.
    probe_rounds: u32,
    /// When the last vote was saved, and how long that took.
    vote_saved: Option<(RunningTime, Duration)>,
    /// How long a quorum takes to save one, by the last pre-vote that this member has won. Zero once it follows a leader.
    quorum_vote_save: Duration,
}

impl ElectionTimer {
    pub fn new(floor: Duration, heartbeat_interval: Duration) -> Self {
        let state = State {
            clock: RunningClock::new(Instant::now(), floor / TICKS_PER_TIMEOUT),
            lateness: RecurringDelay::default(),
            round_trip: RecurringDelay::default(),
            measured: floor,
            announced: None,
            probe_rounds: 0,
            vote_saved: None,
            quorum_vote_save: Duration::ZERO,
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
        self.in_effect(&self.state.lock())
    }

    fn in_effect(&self, state: &State) -> Duration {
        match state.announced {
            None => state.measured,
            Some(announced) if state.probe_rounds < PROBE_ROUNDS_MIN => announced,
            Some(announced) => announced.min(state.measured.max(self.leader_delay_max())),
        }
    }

    /// How long a leader may take that is slower than a quorum without it.
    pub fn leader_delay_max(&self) -> Duration {
        self.floor.mul_f64(LEADER_DELAY_FLOORS)
    }

    pub fn is_extended_by_leader(&self) -> bool {
        self.state.lock().announced.is_some_and(|announced| announced > self.floor)
    }

    /// Whether this member's own timers keep being late, while its leader's are not.
    pub fn keeps_stalling(&self) -> bool {
        let mut state = self.state.lock();
        state.announced == Some(self.floor) && !state.lateness.get(Instant::now()).is_zero()
    }

    /// What a leader announces. It leaves out what was announced to it, or a timeout would never shrink.
    pub fn measured(&self) -> Duration {
        self.state.lock().measured
    }

    pub fn now(&self) -> RunningTime {
        self.state.lock().clock.read(Instant::now())
    }

    /// Sleeps until the process has run for so long.
    pub async fn sleep_until(&self, time: RunningTime) {
        while let Some(left) = time.checked_sub(self.now()).filter(|left| !left.is_zero()) {
            sleep(left).await;
        }
    }

    /// Advances the clock and updates the timeout. Returns when the next tick is due.
    pub fn tick(&self) -> Instant {
        let now = Instant::now();
        let mut state = self.state.lock();
        let lateness = state.clock.lateness(now);
        self.record_excess(&mut state.lateness, lateness);

        let extension = (state.lateness.get(now) * LATENESS_FACTOR).max(state.round_trip.get(now) * ROUND_TRIP_FACTOR);
        state.measured = (self.floor + extension).min(self.ceiling());

        let timeout = self.in_effect(&state);
        let is_punctual = state.lateness.is_empty() && state.round_trip.is_empty() && timeout == self.floor;
        let due = if is_punctual {
            self.grid.next(now, self.floor / PUNCTUAL_TICKS_PER_TIMEOUT)
        } else {
            // A whole interval: only that much of each stall counts, so shorter ones would delay a throttled member's election.
            now + timeout / TICKS_PER_TIMEOUT
        };

        // Timers fire up to a millisecond late even on an idle machine, which must not slow the clock.
        state.clock.tick(now, due - now + self.tolerance() / 4);
        due
    }

    /// Records how long a quorum took to respond.
    pub fn record_round_trip(&self, time: Duration) {
        self.record_excess(&mut self.state.lock().round_trip, time.saturating_sub(self.heartbeat_interval));
    }

    /// Records how long a quorum without the leader took to respond to probes; `None` if it did not.
    pub fn record_quorum_without_leader(&self, took: Option<Duration>) {
        self.record_round_trip(took.unwrap_or_default());

        let mut state = self.state.lock();
        state.probe_rounds = if took.is_some() { state.probe_rounds.saturating_add(1) } else { 0 };
    }

    /// Adopts the timeout that the leader announces. One of release 0.3 announces zero, and leaves it to each member.
    pub fn set_announced(&self, timeout: Duration) {
        let mut state = self.state.lock();
        state.quorum_vote_save = Duration::ZERO;
        state.announced = (!timeout.is_zero()).then(|| timeout.clamp(self.floor, self.ceiling()));
        if timeout <= self.floor {
            state.probe_rounds = 0;
        }
    }

    /// Drops the previous leader's timeout. If that was the floor, this member's stalls so far were its own, and may be over.
    pub fn lead(&self) {
        let mut state = self.state.lock();
        state.probe_rounds = 0;
        if state.announced.take() == Some(self.floor) {
            state.lateness = RecurringDelay::default();
            state.measured = self.floor;
        }
    }

    pub fn record_vote_saved(&self, took: Duration) {
        let now = self.now();
        self.state.lock().vote_saved = Some((now, took.min(VOTE_SAVE_MAX)));
    }

    pub fn set_quorum_vote_save(&self, time: Duration) {
        self.state.lock().quorum_vote_save = time.min(VOTE_SAVE_MAX);
    }

    /// How long the last vote took to save.
    pub fn last_vote_save(&self) -> Duration {
        self.state.lock().vote_saved.map_or(Duration::ZERO, |(_, took)| took)
    }

    /// The time left until a silence that began at `heard` has lasted for `timeouts` election timeouts. A vote that was saved
    /// since then restarts it.
    pub fn time_left(&self, heard: RunningTime, timeouts: u32) -> Duration {
        let state = self.state.lock();
        let since = match state.vote_saved {
            Some((saved, took)) if saved >= heard => saved + took.max(state.quorum_vote_save) * VOTE_SAVES_AWAITED,
            _ => heard,
        };
        drop(state);
        (since + self.timeout() * timeouts).saturating_sub(self.now())
    }

    fn tolerance(&self) -> Duration {
        self.floor / TOLERATED_PART
    }

    fn record_excess(&self, recurring: &mut RecurringDelay, delay: Duration) {
        if delay > self.tolerance() {
            recurring.record(Instant::now(), delay - self.tolerance());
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
            timer.record_round_trip(round_trip);
            advance(timer.tick() - Instant::now()).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_rises_on_a_long_link_and_returns_to_the_floor() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        run(&timer, Duration::from_secs(5), Duration::from_millis(100)).await;
        assert_eq!(timer.timeout(), FLOOR);

        run(&timer, Duration::from_secs(2), Duration::from_millis(300)).await;
        assert_eq!(timer.timeout(), Duration::from_millis(1_840));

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

    /// Five stalls of 300 ms.
    async fn stall(timer: &ElectionTimer) {
        for _ in 0..5 {
            advance(Duration::from_millis(300)).await;
            run(timer, Duration::from_millis(500), Duration::ZERO).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalls_extend_a_leaders_timeout_and_not_that_of_a_punctual_leaders_follower() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        timer.set_announced(FLOOR);
        stall(&timer).await;
        assert_eq!((timer.timeout(), timer.keeps_stalling()), (FLOOR, true));

        timer.lead();
        assert_eq!(timer.timeout(), FLOOR);
        stall(&timer).await;
        assert_eq!(timer.timeout(), CEILING);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_waits_for_a_slow_leader_only_while_it_knows_no_quicker_quorum() {
        let timer = ElectionTimer::new(FLOOR, HEARTBEAT);
        let probe = |rounds, took| (0..rounds).for_each(|_| timer.record_quorum_without_leader(took));
        timer.set_announced(CEILING);

        probe(PROBE_ROUNDS_MIN - 1, Some(Duration::ZERO));
        assert_eq!(timer.timeout(), CEILING);
        probe(1, Some(Duration::ZERO));
        assert_eq!(timer.timeout(), Duration::from_secs(1));
        probe(1, None);
        assert_eq!(timer.timeout(), CEILING, "no quorum without the leader");

        probe(PROBE_ROUNDS_MIN, Some(Duration::ZERO));
        stall(&timer).await;
        assert_eq!(timer.timeout(), CEILING, "this member is no better");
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
