//! Availability during faults that leave a healthy, connected majority: writes go on, and leadership stays where it is.

use crate::checks::Violation;

/// The longest time without an acknowledged write, in simulated milliseconds.
const GAP_MILLIS_MAX: u64 = 10_000;
/// The longest time until the first one. Founding a cluster takes some thirty syncs in a row.
const FOUNDING_MILLIS_MAX: u64 = 20_000;

/// A stretch of a run with one set of conditions.
#[derive(Debug)]
pub(crate) struct Phase {
    pub name: String,
    pub began_millis: u64,
    pub ended_millis: u64,
    /// Leaders that were elected during it.
    pub elections: u64,
    pub elections_max: u64,
}

/// `acknowledged` has the times at which writes succeeded, in order.
pub(crate) fn check(phases: &[Phase], acknowledged: &[u64]) -> Result<(), Violation> {
    let undecided = || Violation::new("availability", "undecided: no phase outlasted the bound");
    let last = phases.iter().rfind(|phase| phase.ended_millis - phase.began_millis > GAP_MILLIS_MAX);
    let end = last.ok_or_else(undecided)?.ended_millis;

    let mut previous = phases[0].began_millis;
    let mut bound = FOUNDING_MILLIS_MAX;
    for time in acknowledged.iter().copied().filter(|time| *time < end).chain([end]) {
        if time.saturating_sub(previous) > bound {
            let during = phases.iter().filter(|phase| phase.began_millis < time && phase.ended_millis > previous);
            let during: Vec<_> = during.map(|phase| phase.name.as_str()).collect();
            let detail = format!("no write from {previous} to {time} ms, during: {}", during.join("; "));
            return Err(Violation::new("a healthy majority takes writes", detail));
        }
        previous = previous.max(time);
        bound = GAP_MILLIS_MAX;
    }

    match phases.iter().find(|phase| phase.elections > phase.elections_max) {
        Some(phase) => {
            let detail = format!("{} leaders were elected during: {}", phase.elections, phase.name);
            Err(Violation::new("a slow leader stays", detail))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violated(seconds: u64, elections: u64, acknowledged: &[u64]) -> Option<String> {
        let phase =
            Phase { name: "slow".into(), began_millis: 0, ended_millis: seconds * 1_000, elections, elections_max: 1 };
        check(&[phase], acknowledged).err().map(|violation| violation.detail)
    }

    #[test]
    fn a_gap_an_extra_election_and_a_short_run_do_not_pass() {
        assert_eq!(violated(25, 1, &[9_000, 18_000]), None);
        assert!(violated(25, 1, &[21_000]).unwrap().starts_with("no write from 0 to 21000 ms"));
        assert!(violated(25, 1, &[9_000, 20_000]).unwrap().starts_with("no write from 9000 to 20000 ms"));
        assert!(violated(25, 1, &[9_000]).unwrap().starts_with("no write from 9000 to 25000 ms"));
        assert!(violated(25, 2, &[9_000, 18_000]).unwrap().starts_with("2 leaders"));
        assert!(violated(5, 0, &[]).unwrap().starts_with("undecided"));
    }
}
