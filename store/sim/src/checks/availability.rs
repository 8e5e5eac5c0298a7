//! Availability during faults that leave a healthy, connected majority: each healthy member takes writes, and leadership stays
//! where it is.

use crate::{checks::Violation, network::HostId};

/// The longest time without an acknowledged write, in simulated milliseconds.
const GAP_MILLIS_MAX: u64 = 10_000;
/// The longest time until the first one. Founding a cluster takes some thirty syncs in a row.
const FOUNDING_MILLIS_MAX: u64 = 20_000;
/// The longest gap at one member while all are slow: it may be slow to learn of a leader that others write through already.
const SLOW_MEMBER_GAP_MILLIS_MAX: u64 = 15_000;
/// The bound on a member's median write after a phase's first [`GAP_MILLIS_MAX`], unless all are slow. A write takes about 5 ms.
const MEDIAN_MILLIS_MAX: u64 = 50;

/// A stretch of a run with one set of conditions.
#[derive(Debug)]
pub(crate) struct Phase {
    pub name: String,
    pub began_millis: u64,
    pub ended_millis: u64,
    /// Leaders that were elected during it.
    pub elections: u64,
    pub elections_max: u64,
    /// The members that must serve.
    pub healthy: Vec<HostId>,
    pub are_all_slow: bool,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    pub member: HostId,
    pub began_millis: u64,
    pub ended_millis: u64,
}

/// `writes` are in the order of their ends.
pub(crate) fn check(phases: &[Phase], writes: &[Write]) -> Result<(), Violation> {
    check_cluster(phases, writes)?;

    for (number, phase) in phases.iter().enumerate() {
        for member in &phase.healthy {
            check_member(phase, *member, writes, number == 0).map_err(|detail| {
                Violation::new("each healthy member serves", format!("m{member} {detail}, during: {}", phase.name))
            })?;
        }
    }
    Ok(())
}

fn check_member(phase: &Phase, member: HostId, writes: &[Write], is_founding: bool) -> Result<(), String> {
    let during = phase.began_millis..phase.ended_millis;
    let writes = writes.iter().filter(|write| write.member == member && during.contains(&write.ended_millis));

    let mut previous = during.start;
    let gap_millis_max = if phase.are_all_slow { SLOW_MEMBER_GAP_MILLIS_MAX } else { GAP_MILLIS_MAX };
    let mut bound = if is_founding { FOUNDING_MILLIS_MAX } else { gap_millis_max };
    for time in writes.clone().map(|write| write.ended_millis).chain([during.end]) {
        if time - previous > bound {
            return Err(format!("took no write from {previous} to {time} ms"));
        }
        previous = time;
        bound = gap_millis_max;
    }

    let settled = writes.filter(|write| write.began_millis >= during.start + GAP_MILLIS_MAX);
    let mut waits: Vec<u64> = settled.map(|write| write.ended_millis.saturating_sub(write.began_millis)).collect();
    waits.sort_unstable();
    match waits.get(waits.len() / 2) {
        Some(median) if *median > MEDIAN_MILLIS_MAX && !phase.are_all_slow => {
            Err(format!("took {median} ms for its median write"))
        }
        _ => Ok(()),
    }
}

fn check_cluster(phases: &[Phase], writes: &[Write]) -> Result<(), Violation> {
    let undecided = || Violation::new("availability", "undecided: no phase outlasted the bound");
    let last = phases.iter().rfind(|phase| phase.ended_millis - phase.began_millis > GAP_MILLIS_MAX);
    let end = last.ok_or_else(undecided)?.ended_millis;

    let mut previous = phases[0].began_millis;
    let mut bound = FOUNDING_MILLIS_MAX;
    for time in writes.iter().map(|write| write.ended_millis).filter(|time| *time < end).chain([end]) {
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

    fn phase(seconds: u64, elections: u64, healthy: Vec<HostId>) -> Phase {
        let ended_millis = seconds * 1_000;
        let name = "slow".into();
        Phase { name, began_millis: 0, ended_millis, elections, elections_max: 1, healthy, are_all_slow: false }
    }

    fn writes(member: HostId, wait_millis: u64, ends: &[u64]) -> Vec<Write> {
        ends.iter().map(|end| Write { member, began_millis: end - wait_millis, ended_millis: *end }).collect()
    }

    fn violated(seconds: u64, elections: u64, acknowledged: &[u64]) -> Option<String> {
        check(&[phase(seconds, elections, vec![0])], &writes(0, 5, acknowledged))
            .err()
            .map(|violation| violation.detail)
    }

    #[test]
    fn one_member_does_not_serve_for_another_and_slow_writes_do_not_pass() {
        let detail = |healthy, wait_millis| {
            check(&[phase(25, 1, healthy)], &writes(0, wait_millis, &[9_000, 18_000])).unwrap_err().detail
        };
        assert_eq!(detail(vec![0, 1], 5), "m1 took no write from 0 to 25000 ms, during: slow");
        assert_eq!(detail(vec![0], 51), "m0 took 51 ms for its median write, during: slow");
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
