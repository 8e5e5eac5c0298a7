//! Liveness of each member: a master's API server uses only its own, so one that serves does not stand in for another.
//!
//! The runner's probe writes through every member in turn, to keys that name it. A member that [must serve](super::quorum) has the
//! [bound on an outage](super::availability) to itself. And once a fault has lasted beyond that bound, the member's writes must be
//! quick again: a leader that keeps stalling lets some write through all the time.
//!
//! A user's own fault does not say whom it strikes. If it keeps the quorum, any majority of the members must serve.

use std::{collections::BTreeMap, ops::Range};

use super::{
    availability::{length_without_stalls, long_outages, seconds},
    quorum::{COMMAND_DETAIL, spans_excused},
};
use crate::{
    history::{Action, Fault, FaultPhase, History, Operation, settings::RunSettings},
    verdict::{Verdict, Violation},
};

const KEY_PREFIX: &str = "probe-m";
/// A member whose excuse has ended gets this share of the bound in addition, to start and to catch up.
const RETURN_PART: u64 = 2;
/// The median write may take this share of the bound.
const MEDIAN_PART: u64 = 10;
/// Fewer writes have no median worth checking.
const SAMPLES_MIN: usize = 3;

/// The name of one of the probe's registers at a member, which is counted from 0.
pub fn probe_key(member: usize, number: usize) -> String {
    format!("{KEY_PREFIX}{}-{number}", member + 1)
}

fn member_of(operation: &Operation) -> Option<usize> {
    let Action::Write { key, .. } = &operation.action else { return None };
    let (number, _) = key.strip_prefix(KEY_PREFIX)?.split_once('-')?;
    number.parse::<usize>().ok()?.checked_sub(1)
}

pub(super) fn check(history: &History, settings: &RunSettings) -> Verdict {
    let mut by_member: BTreeMap<usize, Vec<&Operation>> = BTreeMap::new();
    for operation in &history.operations {
        if let Some(member) = member_of(operation) {
            by_member.entry(member).or_default().push(operation);
        }
    }

    let mut violations = Vec::new();
    for (member, writes) in &by_member {
        let mut excused = spans_excused(*member, history, settings);
        for span in &mut excused {
            // The probe's connection to a host that was silent learns of its return from a retransmission, whose pauses double.
            let was_silent = history.faults.iter().any(|fault| fault.time == span.end && fault.name == "silent-leader");
            let backoff = if was_silent { span.end - span.start } else { 0 };
            span.end = span.end.saturating_add(backoff.max(settings.outage_max / RETURN_PART));
        }

        let mut found = long_outages(writes.clone(), &excused, history, settings);
        found.extend(history.faults.iter().filter_map(|fault| slow_writes(fault, writes, &excused, history, settings)));
        for mut violation in found {
            violation.explanation = format!("at m{}, {}", member + 1, violation.explanation);
            violations.push(violation);
        }
    }

    violations.extend(history.faults.iter().filter_map(|fault| majority_outage(fault, &by_member, history, settings)));

    let writes = by_member.values().map(Vec::len).sum();
    let summary = format!(
        "{writes} writes through {} members; outages of at most {}, and a median of {} late in a fault",
        by_member.len(),
        seconds(settings.outage_max),
        seconds(settings.outage_max / MEDIAN_PART),
    );
    Verdict::new("each-member", writes, summary, violations)
}

/// Whether more than a minority served nothing for the bound, during a user's fault that keeps the quorum.
fn majority_outage(
    begin: &Fault,
    by_member: &BTreeMap<usize, Vec<&Operation>>,
    history: &History,
    settings: &RunSettings,
) -> Option<Violation> {
    let keeps_quorum = begin.detail == COMMAND_DETAIL && !settings.faults_without_quorum.contains(&begin.name);
    // A run on fewer endpoints cannot tell a majority.
    if begin.phase != FaultPhase::Begin || !keeps_quorum || by_member.len() < settings.members {
        return None;
    }
    let end = history.faults.iter().find(|fault| fault.id == begin.id && fault.phase == FaultPhase::End)?;

    let starts = by_member.values().flatten().filter(|write| (begin.time..end.time).contains(&write.invoked));
    starts.copied().find_map(|first| {
        let window = first.invoked..first.invoked.saturating_add(settings.outage_max);
        if window.end > end.time || length_without_stalls(&window, history) < settings.outage_max {
            return None;
        }

        let is_served =
            |write: &&Operation| write.answer().is_some() && write.completed.is_some_and(|at| window.contains(&at));
        let serving = by_member.values().filter(|writes| writes.iter().any(is_served)).count();
        let explanation = format!(
            "only {serving} of {} members served for {} during {}, which keeps the quorum",
            by_member.len(),
            seconds(settings.outage_max),
            begin.name,
        );
        (serving <= by_member.len() / 2).then(|| Violation::of("unavailable", explanation, &[first]))
    })
}

/// Whether a member's writes were slow in the part of a fault that lies beyond the bound.
fn slow_writes(
    begin: &Fault,
    writes: &[&Operation],
    excused: &[Range<u64>],
    history: &History,
    settings: &RunSettings,
) -> Option<Violation> {
    // No leader is quick if all members are slow, or if the quorum needs one that is.
    if begin.phase != FaultPhase::Begin || begin.name.starts_with("degraded-") || begin.name.ends_with('+') {
        return None;
    }
    let end = history.faults.iter().find(|fault| fault.id == begin.id && fault.phase == FaultPhase::End)?;
    let late = begin.time.saturating_add(settings.outage_max)..end.time;

    let is_due = |time: &u64| late.contains(time) && !excused.iter().any(|span| span.contains(time));
    let answered = writes.iter().filter(|write| is_due(&write.invoked) && write.answer().is_some());
    let mut waits: Vec<(u64, &Operation)> = answered
        .filter_map(|write| Some((length_without_stalls(&(write.invoked..write.completed?), history), *write)))
        .collect();
    waits.sort_by_key(|(wait, _)| *wait);

    let (median, write) = *waits.get(waits.len() / 2)?;
    if waits.len() < SAMPLES_MIN || median <= settings.outage_max / MEDIAN_PART {
        return None;
    }
    let explanation = format!(
        "the median write still took {} when {} ({}) had lasted {}",
        seconds(median),
        begin.name,
        begin.detail,
        seconds(settings.outage_max),
    );
    Some(Violation::of("slow", explanation, &[write]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::Answer,
        made::{history, ok, unknown},
    };

    const SECOND: u64 = 1_000_000_000;

    /// The anomalies of a minute in which m2's writes take `wait` `during` these seconds, or time out.
    fn anomalies(during: Range<u64>, wait: Option<u64>, fault: Option<(&str, &str, Range<u64>)>) -> Vec<String> {
        anomalies_of(&[1], during, wait, fault)
    }

    /// The same for these members, counted from 0.
    fn anomalies_of(
        members: &[usize],
        during: Range<u64>,
        wait: Option<u64>,
        fault: Option<(&str, &str, Range<u64>)>,
    ) -> Vec<String> {
        let write = |second: u64, member: usize| {
            let action = Action::Write { key: probe_key(member, 0), value: 1 };
            let begin = second * SECOND;
            match if members.contains(&member) && during.contains(&second) { wait } else { Some(1) } {
                Some(wait) => ok(0, begin, begin + wait, action, Answer::default()),
                None => unknown(0, begin, begin + SECOND, action),
            }
        };
        let mut history = history((0..60).flat_map(|second| [0, 1, 2].map(|member| write(second, member))).collect());

        if let Some((name, detail, during)) = fault {
            for (second, phase) in [(during.start, FaultPhase::Begin), (during.end, FaultPhase::End)] {
                history.faults.push(Fault {
                    time: second * SECOND,
                    id: 1,
                    name: name.into(),
                    phase,
                    detail: detail.into(),
                });
            }
        }
        check(&history, &RunSettings::default()).violations.into_iter().map(|violation| violation.anomaly).collect()
    }

    #[test]
    fn a_member_that_serves_nothing_is_found_unless_a_fault_strikes_it() {
        assert!(anomalies(10..18, None, None).is_empty());
        assert_eq!(anomalies(10..22, None, None), ["unavailable"]);
        assert_eq!(anomalies(10..28, None, Some(("gray-port", "m1", 10..28))), ["unavailable"]);

        assert!(anomalies(10..42, None, Some(("kill-one", "m2", 10..28))).is_empty());
        assert_eq!(anomalies(10..45, None, Some(("kill-one", "m2", 10..28))), ["unavailable"]);
    }

    #[test]
    fn a_majority_must_serve_during_a_users_fault_that_keeps_the_quorum() {
        let own = || Some(("reboot", COMMAND_DETAIL, 10..30));

        assert!(anomalies_of(&[1], 10..30, None, own()).is_empty());
        assert!(anomalies_of(&[1, 2], 10..18, None, own()).is_empty());
        assert_eq!(anomalies_of(&[1, 2], 10..30, None, own()), ["unavailable"]);
    }

    #[test]
    fn writes_must_be_quick_again_once_one_members_fault_has_outlasted_the_bound() {
        let slow = Some(2 * SECOND);

        assert!(anomalies(10..20, slow, Some(("gray-stalls", "m1", 10..28))).is_empty());
        assert_eq!(anomalies(10..28, slow, Some(("gray-stalls", "m1", 10..28))), ["slow"]);
        assert!(anomalies(10..28, slow, Some(("gray-stalls", "m2", 10..28))).is_empty());
        assert!(anomalies(10..28, slow, Some(("degraded-links", "m1 m2 m3", 10..28))).is_empty());
    }
}
