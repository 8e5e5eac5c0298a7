//! The fault schedule.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::faults::{FaultKind, Hold, Lasts};

/// Before the first fault, so that there is something to compare with.
const LEAD_IN: Duration = Duration::from_secs(4);
/// Percent by which a fault's duration, and the time between two faults, differ from their means.
const DURATION_SPREAD_PERCENT: u64 = 50;
const INTERVAL_SPREAD_PERCENT: u64 = 40;
/// Extra duration of a fault that outlasts the longest allowed outage: the system may serve for a moment after it begins.
const OUTAGE_MARGIN: Duration = Duration::from_secs(4);
/// Extra duration that lets the control plane notice a lost host and replace its pods. The reference cluster's grace period
/// is 8 s, and the second of a host's two hollow nodes is tainted 10 s after the first.
const UNTIL_MISSED: Duration = Duration::from_secs(22);
/// Longest partition of a node that stays within the grace period: its last heartbeat was up to 2 s earlier.
const UNMISSED_MAX: Duration = Duration::from_secs(4);
/// One in so many faults that may have another around them has one.
const OVERLAP_ONE_IN: u32 = 3;
/// A fault that is around another begins so much earlier, and ends so much later.
const OVERLAP_MARGIN: Duration = Duration::from_secs(1);
/// After the last fault, so that its end is seen.
const LEAD_OUT: Duration = Duration::from_secs(6);

/// The pace of faults.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    /// Mean duration of a fault.
    pub(super) duration: Duration,
    /// Mean time between a fault's end and the next one's start.
    pub(super) interval: Duration,
    /// The longest bound of the run's liveness checks.
    pub(super) outage_max: Duration,
}

/// How long a common fault of the leader lasts when it first occurs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstTurn {
    /// If the run has the time. A system that never fails over passes every fault that is healed sooner.
    BeyondOutageMax,
    AsTheOthers,
}

/// One occurrence of a fault in the schedule.
pub(super) struct ScheduledFault {
    /// The kind of fault.
    pub(super) fault: FaultKind,
    /// Counted from 1.
    pub(super) id: u64,
    /// Since the run's start.
    pub(super) begin: Duration,
    /// How long it lasts.
    pub(super) hold: Duration,
    /// Whether another fault is there at the same time.
    pub(super) overlaps: bool,
    /// For the choices of the fault itself.
    pub(super) rng: StdRng,
}

impl ScheduledFault {
    /// Since the run's start.
    pub(super) fn end(&self) -> Duration {
        self.begin + self.hold
    }

    /// The name as in `--faults`, with a `+` if it overlaps another fault, so that such cases are measured separately.
    pub(super) fn name(&self) -> String {
        format!("{}{}", self.fault.name, if self.overlaps { "+" } else { "" })
    }
}

/// The faults that fit into `time`, ordered by start; they are sequential or nested. The same seed and faults give the
/// same schedule. Each round has every fault once, the common ones first.
pub(super) fn schedule(
    faults: &[FaultKind],
    time: Duration,
    timing: Timing,
    first_turn: FirstTurn,
    seed: u64,
) -> Vec<ScheduledFault> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut turns: Vec<ScheduledFault> = Vec::new();
    let mut begin = LEAD_IN;
    let mut bag: Vec<&FaultKind> = Vec::new();

    while !faults.is_empty() {
        if bag.is_empty() {
            // Every fault occurs once before any repeats.
            bag.extend(faults);
        }
        let common = bag.iter().enumerate().filter_map(|(at, fault)| Some((fault.common_rank()?, at))).min();
        let fault = bag.swap_remove(common.map_or_else(|| rng.random_range(0..bag.len()), |(_, at)| at));

        let hold = about(timing.duration, DURATION_SPREAD_PERCENT, &mut rng);
        let beyond_outage_max = hold + timing.outage_max + OUTAGE_MARGIN;
        let tests_failover = first_turn == FirstTurn::BeyondOutageMax
            && common.is_some()
            && turns.iter().all(|turn| turn.fault.name != fault.name)
            && begin + beyond_outage_max + LEAD_OUT <= time;
        let hold = match fault.hold {
            _ if tests_failover => beyond_outage_max,
            Hold::Basic(Lasts::Seconds) => hold,
            Hold::Basic(Lasts::Unmissed) => hold.min(UNMISSED_MAX),
            Hold::Basic(Lasts::UntilMissed) => hold + UNTIL_MISSED,
            Hold::BeyondOutageMax => beyond_outage_max,
        };

        // Another fault could take the quorum away, and excuse the outage.
        let outer = if tests_failover { None } else { around(fault, faults, &mut rng) };
        let margin = if outer.is_some() { OVERLAP_MARGIN } else { Duration::ZERO };
        let end = begin + margin + hold + margin;
        if end + LEAD_OUT > time {
            break;
        }

        let overlaps = outer.is_some();
        let spans = outer.map(|outer| (outer, begin, end - begin)).into_iter().chain([(fault, begin + margin, hold)]);
        for (fault, begin, hold) in spans {
            let id = turns.len() as u64 + 1;
            turns.push(ScheduledFault {
                fault: fault.clone(),
                id,
                begin,
                hold,
                overlaps,
                rng: StdRng::seed_from_u64(seed.wrapping_add(id)),
            });
        }

        begin = end + about(timing.interval, INTERVAL_SPREAD_PERCENT, &mut rng);
    }
    turns
}

/// Whole milliseconds, uniformly within `spread_percent` of `mean`.
fn about(mean: Duration, spread_percent: u64, rng: &mut StdRng) -> Duration {
    let mean = mean.as_millis() as u64;
    let spread = mean * spread_percent / 100;
    Duration::from_millis(rng.random_range(mean - spread..mean + spread.max(1)))
}

/// Another fault that lasts while this one comes and goes, now and then.
fn around<'kinds>(fault: &FaultKind, faults: &'kinds [FaultKind], rng: &mut StdRng) -> Option<&'kinds FaultKind> {
    let fitting: Vec<_> = faults.iter().filter(|outer| fault.goes_within(outer)).collect();
    if fitting.is_empty() || rng.random_range(0..OVERLAP_ONE_IN) > 0 {
        return None;
    }
    Some(fitting[rng.random_range(0..fitting.len())])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::built_in;

    /// Time for every fault.
    const LONG: Duration = Duration::from_secs(1_200);
    const TIMING: Timing = Timing {
        duration: Duration::from_secs(4),
        interval: Duration::from_secs(5),
        outage_max: Duration::from_secs(10),
    };

    fn turns(seed: u64) -> Vec<ScheduledFault> {
        schedule(&built_in(), LONG, TIMING, FirstTurn::BeyondOutageMax, seed)
    }

    fn names(seed: u64) -> Vec<(String, Duration)> {
        turns(seed).iter().map(|turn| (turn.name(), turn.begin)).collect()
    }

    #[test]
    fn a_seed_gives_the_same_schedule_again() {
        assert_eq!(names(5), names(5));
        assert_ne!(names(5), names(6));
    }

    #[test]
    fn every_fault_has_its_turn_and_they_end_in_time() {
        let turns = turns(5);
        assert!(built_in().iter().all(|fault| turns.iter().any(|turn| turn.fault.name == fault.name)));
        assert!(turns.iter().all(|turn| turn.end() + LEAD_OUT <= LONG));
        assert!(schedule(&[], LONG, TIMING, FirstTurn::BeyondOutageMax, 1).is_empty());
    }

    #[test]
    fn a_fault_is_alone_or_wholly_within_one_that_it_goes_with() {
        let mut within = 0;
        for seed in 0..20 {
            let turns = turns(seed);
            for turn in &turns {
                let is_beside = |other: &&ScheduledFault| other.begin < turn.end() && turn.begin < other.end();
                let beside: Vec<_> = turns.iter().filter(|other| other.id != turn.id).filter(is_beside).collect();
                assert_eq!(beside.len(), usize::from(turn.overlaps));
                for outer in beside.into_iter().filter(|other| other.begin < turn.begin) {
                    assert!(turn.fault.goes_within(&outer.fault) && turn.end() < outer.end() && outer.id < turn.id);
                    within += 1;
                }
            }
        }
        assert!(within > 20, "{within}");
    }

    #[test]
    fn slowness_outlasts_the_longest_allowed_outage() {
        let turns = turns(5);
        let degraded: Vec<_> = turns.iter().filter(|turn| turn.name().starts_with("degraded-")).collect();
        assert!(degraded.len() >= 3 && degraded.iter().all(|turn| turn.hold > TIMING.outage_max + OUTAGE_MARGIN));
    }

    #[test]
    fn a_run_begins_with_the_leaders_death_which_once_outlasts_the_bound_if_there_is_time() {
        let killed: Vec<_> = built_in().into_iter().filter(|fault| fault.name == "kill-leader").collect();
        let are_long = |seconds, first_turn| {
            let turns = schedule(&killed, Duration::from_secs(seconds), TIMING, first_turn, 5);
            turns.iter().take(2).map(|turn| turn.hold > TIMING.outage_max).collect::<Vec<_>>()
        };

        assert!((0..20).all(|seed| turns(seed)[0].name() == "kill-leader"));
        assert_eq!(are_long(180, FirstTurn::BeyondOutageMax), [true, false]);
        assert_eq!(are_long(16, FirstTurn::BeyondOutageMax), [false]);
        assert_eq!(are_long(180, FirstTurn::AsTheOthers), [false, false]);
    }

    #[test]
    fn the_timing_sets_the_pace() {
        let timing = Timing { duration: Duration::from_millis(1), interval: Duration::from_secs(100), ..TIMING };
        let turns = schedule(&built_in()[..1], LONG, timing, FirstTurn::BeyondOutageMax, 5);

        assert!(turns.len() > 1 && turns.iter().all(|turn| turn.hold == timing.duration));
        assert!(turns.windows(2).all(|pair| (60..140).contains(&(pair[1].begin - pair[0].end()).as_secs())));
    }

    #[test]
    fn faults_of_one_family_do_not_overlap() {
        let killed: Vec<_> = built_in().into_iter().filter(|fault| fault.name.starts_with("kill-")).collect();
        assert!(schedule(&killed, LONG, TIMING, FirstTurn::BeyondOutageMax, 5).iter().all(|turn| !turn.overlaps));
    }
}
