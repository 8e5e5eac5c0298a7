//! The fault schedule.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::faults::{Fault, Lasts, goes_within};

/// Before the first fault, so that there is something to compare with.
const LEAD_IN: Duration = Duration::from_secs(4);
/// Milliseconds that a fault lasts.
const HOLD_MILLIS: std::ops::Range<u64> = 2_000..6_000;
/// Milliseconds between a fault's end and the next one's begin.
const QUIET_MILLIS: std::ops::Range<u64> = 3_000..7_000;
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

/// One occurrence of a fault in the schedule.
pub(super) struct ScheduledFault {
    /// The kind of fault.
    pub(super) fault: &'static Fault,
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
/// same schedule.
pub(super) fn schedule(faults: &[&'static Fault], time: Duration, seed: u64) -> Vec<ScheduledFault> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut turns = Vec::new();
    let mut begin = LEAD_IN;
    let mut bag: Vec<&'static Fault> = Vec::new();

    while !faults.is_empty() {
        if bag.is_empty() {
            // Every fault occurs once before any repeats.
            bag.extend(faults);
        }
        let fault = bag.swap_remove(rng.random_range(0..bag.len()));

        let hold = Duration::from_millis(rng.random_range(HOLD_MILLIS));
        let hold = match fault.lasts {
            Lasts::Seconds => hold,
            Lasts::Unmissed => hold.min(UNMISSED_MAX),
            Lasts::UntilMissed => hold + UNTIL_MISSED,
        };

        let outer = around(fault, faults, &mut rng);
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
                fault,
                id,
                begin,
                hold,
                overlaps,
                rng: StdRng::seed_from_u64(seed.wrapping_add(id)),
            });
        }

        begin = end + Duration::from_millis(rng.random_range(QUIET_MILLIS));
    }
    turns
}

/// Another fault that lasts while this one comes and goes, now and then.
fn around(fault: &Fault, faults: &[&'static Fault], rng: &mut StdRng) -> Option<&'static Fault> {
    let fitting: Vec<_> = faults.iter().copied().filter(|outer| goes_within(fault, outer)).collect();
    if fitting.is_empty() || rng.random_range(0..OVERLAP_ONE_IN) > 0 {
        return None;
    }
    Some(fitting[rng.random_range(0..fitting.len())])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::ALL_FAULTS;

    /// Time for every fault.
    const LONG: Duration = Duration::from_secs(900);

    fn turns(seed: u64) -> Vec<ScheduledFault> {
        schedule(&ALL_FAULTS.iter().collect::<Vec<_>>(), LONG, seed)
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
        assert!(ALL_FAULTS.iter().all(|fault| turns.iter().any(|turn| turn.fault.name == fault.name)));
        assert!(turns.iter().all(|turn| turn.end() + LEAD_OUT <= LONG));
        assert!(schedule(&[], LONG, 1).is_empty());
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
                    assert!(goes_within(turn.fault, outer.fault) && turn.end() < outer.end() && outer.id < turn.id);
                    within += 1;
                }
            }
        }
        assert!(within > 20, "{within}");
    }

    #[test]
    fn faults_of_one_family_do_not_overlap() {
        let killed: Vec<_> = ALL_FAULTS.iter().filter(|fault| fault.name.starts_with("kill-")).collect();
        assert!(schedule(&killed, LONG, 5).iter().all(|turn| !turn.overlaps));
    }
}
