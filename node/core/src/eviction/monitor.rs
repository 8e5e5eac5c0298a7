//! Turns measurements into node conditions, and into the shortage that calls for an eviction.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Pressure, Signal, Threshold};

/// When a node is under pressure.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Thresholds that evict at once, without a grace period.
    pub hard: BTreeMap<Signal, Threshold>,
    /// Thresholds that evict after they have been crossed for this long.
    pub soft: BTreeMap<Signal, (Threshold, Duration)>,
    /// How far above a crossed threshold a signal must get before evictions stop.
    pub minimum_reclaim: BTreeMap<Signal, Threshold>,
    /// How long a condition stays after its last crossed threshold, so that it does not oscillate.
    pub transition_period: Duration,
    /// The longest grace period of a pod that a soft threshold evicts, in seconds.
    pub pod_grace_seconds_max: i64,
}

/// One signal's measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Availability {
    /// What is free.
    pub available: u64,
    /// What there is; 0 if that is unknown.
    pub capacity: u64,
}

/// A threshold that calls for an eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The signal that is under its threshold.
    pub signal: Signal,
    /// In bytes, inodes or processes, also if it was configured as a percentage.
    pub threshold: u64,
    /// What is free.
    pub available: u64,
    /// Whether it is a hard threshold.
    pub is_hard: bool,
}

/// The result of one measurement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The node conditions that are true.
    pub conditions: BTreeSet<Pressure>,
    /// The most urgent shortage: memory first, and hard thresholds before soft ones.
    pub shortage: Option<Shortage>,
}

/// The history that grace and transition periods need. Times are on a monotonic clock.
#[derive(Debug, Default)]
pub struct Monitor {
    /// Since when each threshold has been crossed, by signal and whether it is hard.
    crossed_since: BTreeMap<(Signal, bool), Duration>,
    last_under: BTreeMap<Pressure, Duration>,
}

impl Monitor {
    /// Takes the measurements made at `now`. A signal without one crosses no threshold.
    pub fn observe(&mut self, policy: &Policy, measured: &BTreeMap<Signal, Availability>, now: Duration) -> Verdict {
        let before = std::mem::take(&mut self.crossed_since);
        let mut shortage = None;
        for (&signal, &Availability { available, capacity }) in measured {
            let key = if signal == Signal::AllocatableMemory { Signal::Memory } else { signal };
            let hard = policy.hard.get(&key).map(|threshold| (*threshold, Duration::ZERO, true));
            let soft = policy.soft.get(&key).map(|(threshold, grace)| (*threshold, *grace, false));

            for (threshold, grace, is_hard) in hard.into_iter().chain(soft) {
                let threshold = threshold.amount(capacity);
                let since = before.get(&(signal, is_hard)).copied();
                let was_due = since.is_some_and(|since| now.saturating_sub(since) >= grace);
                // Once eviction is due, it goes on until the minimum reclaim is free as well.
                let reclaim = if was_due { policy.minimum_reclaim.get(&key) } else { None };
                let wanted = threshold.saturating_add(reclaim.map_or(0, |reclaim| reclaim.amount(capacity)));
                if capacity == 0 || available >= wanted {
                    continue;
                }

                self.crossed_since.insert((signal, is_hard), since.unwrap_or(now));
                self.last_under.insert(signal.pressure(), now);
                if was_due || grace.is_zero() {
                    shortage.get_or_insert(Shortage { signal, threshold, available, is_hard });
                }
            }
        }

        // A condition outlasts its cause by the transition period, so that it does not flap.
        self.last_under.retain(|_, last| *last == now || now.saturating_sub(*last) < policy.transition_period);
        Verdict { conditions: self.last_under.keys().copied().collect(), shortage }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each `(second, available)`: `-` nothing, `c` only the condition, `s` and `h` a soft and a hard shortage.
    fn check(policy: &Policy, steps: &[(u64, u64)], expected: &str) {
        let mut monitor = Monitor::default();
        let step = |&(second, available): &(u64, u64)| {
            let measured = [(Signal::Memory, Availability { available, capacity: 1000 })].into();
            let verdict = monitor.observe(policy, &measured, Duration::from_secs(second));
            match verdict.shortage {
                Some(shortage) if shortage.is_hard => 'h',
                Some(_) => 's',
                None if verdict.conditions.contains(&Pressure::Memory) => 'c',
                None => '-',
            }
        };
        assert_eq!(steps.iter().map(step).collect::<String>(), expected);
    }

    fn hard() -> Policy {
        Policy { hard: [(Signal::Memory, Threshold::Percent(10.0))].into(), ..Policy::default() }
    }

    #[test]
    fn a_condition_outlasts_its_threshold_by_the_transition_period() {
        let policy = Policy { transition_period: Duration::from_secs(300), ..hard() };
        check(&policy, &[(0, 100), (10, 99), (20, 500), (309, 500), (310, 500)], "-hcc-");
        check(&hard(), &[(10, 99), (20, 500)], "h-");
    }

    #[test]
    fn a_soft_threshold_evicts_only_after_an_unbroken_grace_period() {
        let soft = [(Signal::Memory, (Threshold::Bytes(300.0), Duration::from_secs(30)))].into();
        let steps = [(0, 200), (20, 200), (25, 400), (40, 200), (69, 200), (70, 200), (80, 50)];
        check(&Policy { soft, ..hard() }, &steps, "cc-ccsh");
    }

    #[test]
    fn evictions_go_on_until_the_minimum_is_reclaimed() {
        let policy = Policy { minimum_reclaim: [(Signal::Memory, Threshold::Bytes(50.0))].into(), ..hard() };
        check(&policy, &[(0, 120), (10, 90), (20, 120), (30, 150), (40, 120)], "-hh--");
    }

    #[test]
    fn memory_comes_before_disk_and_an_unknown_capacity_is_no_shortage() {
        let mut policy = hard();
        policy.hard.extend([Signal::NodeFsBytes, Signal::Pids].map(|signal| (signal, Threshold::Bytes(5.0))));
        let empty = Availability { available: 0, capacity: 10 };
        let measured =
            [(Signal::NodeFsBytes, empty), (Signal::AllocatableMemory, empty), (Signal::Pids, Availability::default())];
        let verdict = Monitor::default().observe(&policy, &measured.into(), Duration::ZERO);
        assert_eq!(verdict.shortage.unwrap().signal, Signal::AllocatableMemory);
        assert_eq!(verdict.conditions, [Pressure::Memory, Pressure::Disk].into());
    }
}
