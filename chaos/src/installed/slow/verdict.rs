//! Whether the masters served, from what was recorded.

use std::{collections::BTreeSet, fmt, time::Duration};

use xebec_chaos_core::verdict::Judgement;

use super::{
    clients::Writers,
    record::{ROLES, Record, Role},
};

/// The longest that one rollout may take. It is some thirty writes, one after the other.
pub(super) const ROLLOUT_MAX: Duration = Duration::from_secs(120);

/// The part of a run that is checked.
pub(super) struct Window {
    pub(super) start: Duration,
    /// When the slowness began and ended in mid-run. Each role may move once after each of these.
    pub(super) changes: Vec<Duration>,
    pub(super) end: Duration,
}

pub(super) struct Finding {
    pub(super) check: &'static str,
    pub(super) outcome: Judgement,
    summary: String,
}

impl Finding {
    fn new(check: &'static str, holds: bool, summary: String) -> Self {
        Self { check, outcome: if holds { Judgement::Holds } else { Judgement::Violated }, summary }
    }

    fn undecided(check: &'static str, summary: &str) -> Self {
        Self { check, outcome: Judgement::Undecided, summary: summary.to_owned() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:<16} {:<10} {}", self.check, self.outcome, self.summary)
    }
}

/// `existing` are the ConfigMaps at the end, if they could be read.
pub(super) fn findings(
    record: &Record,
    window: &Window,
    writers: Writers,
    existing: Option<&BTreeSet<String>>,
) -> Vec<Finding> {
    let mut findings = vec![writes(record), durability(record, existing), alarms(record)];
    if writers == Writers::OnSchedule {
        findings.push(rollouts(record, window));
    }

    findings.extend(ROLES.map(|name| moves(name, record.roles.get(name), window)));
    findings
}

fn writes(record: &Record) -> Finding {
    let mut waits: Vec<Duration> = record.writes.iter().map(|write| write.waited).collect();
    waits.sort_unstable();
    let Some(longest) = waits.last() else { return Finding::undecided("writes", "no write was made") };

    let errors: Vec<&str> = record.writes.iter().filter_map(|write| write.error.as_deref()).collect();
    let retried = record.writes.iter().filter(|write| write.attempts > 1).count();
    let mut summary = format!(
        "{} of {} failed, {retried} were retried; median wait {:.2?}, longest {longest:.2?}",
        errors.len(),
        waits.len(),
        waits[waits.len() / 2],
    );
    if let Some(first) = errors.first() {
        summary += &format!("; the first error: {first}");
    }
    Finding::new("writes", errors.is_empty(), summary)
}

fn durability(record: &Record, existing: Option<&BTreeSet<String>>) -> Finding {
    let acknowledged: Vec<_> = record.writes.iter().filter(|write| write.error.is_none()).collect();
    let Some(existing) = existing.filter(|_| !acknowledged.is_empty()) else {
        return Finding::undecided("durability", "no acknowledged write could be read back");
    };

    let lost = acknowledged.iter().filter(|write| !existing.contains(&write.name)).count();
    Finding::new("durability", lost == 0, format!("{lost} of {} acknowledged writes are lost", acknowledged.len()))
}

fn alarms(record: &Record) -> Finding {
    if record.statuses.is_empty() {
        return Finding::undecided("status", "it has not run");
    }

    let alarmed: Vec<&String> = record.statuses.iter().filter_map(|alarms| alarms.first()).collect();
    let mut summary = format!("{} of {} runs raised a false alarm", alarmed.len(), record.statuses.len());
    if let Some(first) = alarmed.first() {
        summary += &format!("; the first: {first}");
    }
    Finding::new("status", alarmed.is_empty(), summary)
}

/// A run waits for its last rollout, so one without an end has exceeded the bound.
fn rollouts(record: &Record, window: &Window) -> Finding {
    let during = record
        .rollouts
        .iter()
        .filter(|rollout| rollout.began <= window.end && rollout.ended.is_none_or(|ended| ended > window.start));
    let lengths: Option<Vec<Duration>> = during.map(|rollout| Some(rollout.ended? - rollout.began)).collect();
    let Some(lengths) = lengths else {
        return Finding::new("rollouts", false, format!("one did not end within {ROLLOUT_MAX:?}"));
    };

    let Some(longest) = lengths.iter().max() else { return Finding::undecided("rollouts", "none was begun") };
    let summary = format!("{} ended; the longest took {longest:.1?}, of at most {ROLLOUT_MAX:?}", lengths.len());
    Finding::new("rollouts", *longest <= ROLLOUT_MAX, summary)
}

fn moves(name: &'static str, role: Option<&Role>, window: &Window) -> Finding {
    let Some(role) = role else { return Finding::undecided(name, "it was never observed") };

    // By phase: before the first change, and after each.
    let mut counts = vec![0_usize; window.changes.len() + 1];
    for (time, _) in role.holders.iter().filter(|(time, holder)| *time > window.start && holder.is_some()) {
        counts[window.changes.partition_point(|change| change <= time)] += 1;
    }

    let mut summary = format!("{} moves", counts.iter().sum::<usize>());
    if let [before, during, after] = counts[..] {
        summary += &format!(": {before} before the slowness, {during} during it, {after} after it");
    }
    if !role.is_held() {
        summary += "; it has no single holder at the end";
    }

    let holds = counts[0] == 0 && counts.iter().all(|count| *count <= 1) && role.is_held();
    if holds && role.last_seen < window.end {
        return Finding::undecided(name, "it could not be observed at the end");
    }
    Finding::new(name, holds, summary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::installed::slow::record::{Rollout, STORE, Write};

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn window(changes: &[u64]) -> Window {
        Window { start: seconds(10), changes: changes.iter().copied().map(seconds).collect(), end: seconds(100) }
    }

    /// A role that is first held at second 5, and observed until after the run.
    fn role(moved_at: &[u64]) -> Role {
        let holders = [5].iter().chain(moved_at).map(|at| (seconds(*at), Some(format!("m1 since {at}"))));
        Role { holders: holders.collect(), last_seen: seconds(101) }
    }

    #[test]
    fn a_role_may_move_only_once_after_each_change_of_speed() {
        let outcome = |moved_at: &[u64], changes: &[u64]| moves(STORE, Some(&role(moved_at)), &window(changes)).outcome;

        assert_eq!(outcome(&[8], &[]), Judgement::Holds);
        assert_eq!(outcome(&[50], &[]), Judgement::Violated);
        assert_eq!(outcome(&[31, 81], &[30, 80]), Judgement::Holds);
        assert_eq!(outcome(&[31, 50], &[30, 80]), Judgement::Violated);
        assert_eq!(outcome(&[20], &[30, 80]), Judgement::Violated);
    }

    #[test]
    fn a_role_that_is_given_up_or_not_seen_does_not_pass() {
        let mut given_up = role(&[]);
        given_up.holders.push((seconds(50), None));
        assert_eq!(moves(STORE, Some(&given_up), &window(&[])).outcome, Judgement::Violated);

        let unseen = Role { last_seen: seconds(20), ..role(&[]) };
        assert_eq!(moves(STORE, Some(&unseen), &window(&[])).outcome, Judgement::Undecided);
    }

    #[test]
    fn one_failed_or_lost_write_fails_the_run() {
        let write = |name: &str, error: Option<&str>| Write {
            name: name.into(),
            waited: seconds(1),
            attempts: 1,
            error: error.map(str::to_owned),
        };
        let mut record = Record::default();
        assert_eq!(writes(&record).outcome, Judgement::Undecided);

        record.writes.push(write("a", None));
        assert_eq!(writes(&record).outcome, Judgement::Holds);
        record.writes.push(write("b", Some("504")));
        assert_eq!(writes(&record).outcome, Judgement::Violated);

        assert_eq!(durability(&record, Some(&["a".into()].into())).outcome, Judgement::Holds);
        assert_eq!(durability(&record, Some(&["b".into()].into())).outcome, Judgement::Violated);
    }

    #[test]
    fn every_rollout_of_the_run_must_end_in_time() {
        let outcome = |spans: &[(u64, Option<u64>)]| {
            let spans =
                spans.iter().map(|(began, ended)| Rollout { began: seconds(*began), ended: ended.map(seconds) });
            rollouts(&Record { rollouts: spans.collect(), ..Record::default() }, &window(&[])).outcome
        };

        assert_eq!(outcome(&[(9, Some(50)), (50, Some(110)), (110, None)]), Judgement::Holds);
        assert_eq!(outcome(&[(9, Some(50)), (50, None)]), Judgement::Violated);
        assert_eq!(outcome(&[(9, Some(140))]), Judgement::Violated);
        assert_eq!(outcome(&[(1, Some(9))]), Judgement::Undecided);
    }
}
