//! Liveness checkers: while a healthy, connected majority exists, writes succeed, pods are scheduled and Deployments are
//! reconciled, during faults as well as between them. An unavailable system violates no safety property, so no other checker
//! detects it.
//!
//! An *outage* is the time between two successes in which clients were waiting and a [quorum](super::quorum) existed, less the
//! stalls of the machine. Each loss of the quorum starts the clock again, since the members then have to recover anew; so that
//! frequent faults cannot hide a system that never returns, the parts of one outage have a bound on their sum too.

use std::ops::Range;

use super::quorum::spans_without_quorum;
use crate::{
    history::{Action, FaultPhase, History, Operation, settings::RunSettings},
    report::figures::{Class, class},
    verdict::{Judgement, Verdict, Violation},
};

const SECOND: u64 = 1_000_000_000;
/// Nanoseconds between two requests beyond which clients count as idle.
const REST_MAX: u64 = 3 * SECOND;
/// Nanoseconds without a success below which the interval is not examined.
const SILENCE_MIN: u64 = SECOND / 2;
/// The parts of one outage may add up to this multiple of the bound.
const INTERRUPTED_FACTOR: u64 = 3;
/// Successes without which a check is undecided.
const SUCCESSES_MIN: usize = 5;
/// Nanoseconds of an outage at the end of a run that leave the check undecided.
const UNFINISHED_MAX: u64 = 5 * SECOND;
/// Requests that a violation shows.
const SHOWN_MAX: usize = 3;
/// The workload that awaits the control loops.
const LOOPS_WORKLOAD: &str = "loops";

/// What must keep happening.
struct Service<'history> {
    checker: &'static str,
    /// What a success is, in the plural.
    successes: &'static str,
    /// In order of invocation.
    requests: Vec<&'history Operation>,
    /// Whether the run's workloads should have made requests.
    is_expected: bool,
    /// Nanoseconds.
    outage_max: u64,
}

/// The time without a success between two successes, or before the first or after the last.
struct Outage<'history> {
    silence: Range<u64>,
    /// Nanoseconds of its longest part, and of all parts.
    longest: u64,
    total: u64,
    requests: Vec<&'history Operation>,
}

/// Whether writes succeeded.
pub(super) fn writes(history: &History, settings: &RunSettings) -> Verdict {
    let requests = history.operations.iter().filter(|operation| stores_data(operation)).collect();
    check(&write_service(requests, settings), history, settings)
}

fn write_service<'history>(requests: Vec<&'history Operation>, settings: &RunSettings) -> Service<'history> {
    Service {
        checker: "availability",
        successes: "writes acknowledged",
        requests,
        is_expected: !settings.workloads.is_empty(),
        outage_max: settings.outage_max,
    }
}

/// Whether the scheduler decided on pods.
pub(super) fn scheduling(history: &History, settings: &RunSettings) -> Verdict {
    check(&control_loop("scheduling", "pods scheduled", "scheduled", history, settings), history, settings)
}

/// Whether the Deployment controller observed changes.
pub(super) fn reconciling(history: &History, settings: &RunSettings) -> Verdict {
    check(&control_loop("reconciling", "changes reconciled", "reconciled", history, settings), history, settings)
}

/// A deletion of nothing and a failed comparison are answered without storing anything, so they prove nothing.
fn stores_data(operation: &Operation) -> bool {
    let is_deletion = matches!(operation.action, Action::Delete { .. } | Action::Remove { .. } | Action::LetGo { .. });
    let is_failed_comparison = operation.answer().is_some_and(|answer| answer.swapped == Some(false));
    class(&operation.action) == Class::Write && !is_deletion && !is_failed_comparison
}

fn control_loop<'history>(
    checker: &'static str,
    successes: &'static str,
    awaited: &str,
    history: &'history History,
    settings: &RunSettings,
) -> Service<'history> {
    let is_awaited =
        |operation: &&Operation| matches!(&operation.action, Action::Await { task, .. } if task == awaited);
    Service {
        checker,
        successes,
        requests: history.operations.iter().filter(is_awaited).collect(),
        is_expected: settings.workloads.iter().any(|workload| workload == LOOPS_WORKLOAD),
        outage_max: settings.outage_max.saturating_mul(RunSettings::CONTROL_LOOPS_FACTOR.into()),
    }
}

/// The outages of these writes, in order of invocation, that are too long outside the ordered `excused` intervals.
pub(super) fn long_outages(
    writes: Vec<&Operation>,
    excused: &[Range<u64>],
    history: &History,
    settings: &RunSettings,
) -> Vec<Violation> {
    let service = write_service(writes, settings);
    let outages = outages(&service, &successes(&service), history, excused);
    outages.iter().filter_map(|outage| violation(outage, &service, history)).collect()
}

/// When requests succeeded, in order.
fn successes(service: &Service<'_>) -> Vec<u64> {
    let answered = service.requests.iter().filter(|request| request.answer().is_some());
    let mut successes: Vec<u64> = answered.filter_map(|request| request.completed).collect();
    successes.sort_unstable();
    successes
}

fn check(service: &Service<'_>, history: &History, settings: &RunSettings) -> Verdict {
    let successes = successes(service);
    let outages = outages(service, &successes, history, &spans_without_quorum(history, settings));
    let violations = outages.iter().filter_map(|outage| violation(outage, service, history)).collect();

    let longest = outages.iter().map(|outage| outage.longest).max().unwrap_or(0);
    let summary = format!(
        "{} {}; longest outage with a quorum {}, of at most {}",
        successes.len(),
        service.successes,
        if longest < SILENCE_MIN { format!("under {}", seconds(SILENCE_MIN)) } else { seconds(longest) },
        seconds(service.outage_max),
    );

    let looked_at = service.requests.len().max(service.is_expected.into());
    let mut verdict = Verdict::new(service.checker, looked_at, summary, violations);
    if verdict.outcome != Judgement::Holds {
        return verdict;
    }

    let unfinished = outages.last().filter(|outage| outage.silence.end == u64::MAX).map_or(0, |outage| outage.total);
    if successes.len() < SUCCESSES_MIN {
        verdict.outcome = Judgement::Undecided;
        verdict.summary += &format!("; at least {SUCCESSES_MIN} are needed to decide");
    } else if unfinished >= UNFINISHED_MAX {
        verdict.outcome = Judgement::Undecided;
        verdict.summary += &format!("; the run ends {} into an outage", seconds(unfinished));
    }
    verdict
}

fn outages<'history>(
    service: &Service<'history>,
    successes: &[u64],
    history: &History,
    excused: &[Range<u64>],
) -> Vec<Outage<'history>> {
    let end = history.end();
    let ended = |request: &Operation| request.completed.unwrap_or(end);
    let wait_max = service.requests.iter().map(|request| ended(request).saturating_sub(request.invoked)).max();

    let marks: Vec<u64> = [0].into_iter().chain(successes.iter().copied()).chain([u64::MAX]).collect();
    let silences = marks.windows(2).map(|pair| pair[0]..pair[1]);

    let mut outages = Vec::new();
    for silence in silences.filter(|silence| silence.end - silence.start >= SILENCE_MIN) {
        let earliest = silence.start.saturating_sub(wait_max.unwrap_or(0));
        let first = service.requests.partition_point(|request| request.invoked < earliest);
        let candidates = service.requests[first..].iter().copied().take_while(|request| request.invoked < silence.end);
        let requests: Vec<&Operation> = candidates.filter(|request| ended(request) > silence.start).collect();

        let waits = requests.iter().map(|request| request.invoked.max(silence.start)..ended(request).min(silence.end));
        let parts = joined(waits).into_iter().flat_map(|wait| outside(wait, excused));
        let lengths: Vec<u64> = parts.map(|part| length_without_stalls(&part, history)).collect();

        let longest = lengths.iter().copied().max().unwrap_or(0);
        outages.push(Outage { silence, longest, total: lengths.iter().sum(), requests });
    }
    outages
}

/// Joins intervals, which are in order of their start, unless clients were idle between them.
fn joined(waits: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut joined: Vec<Range<u64>> = Vec::new();
    for wait in waits {
        match joined.last_mut() {
            Some(last) if wait.start <= last.end.saturating_add(REST_MAX) => last.end = last.end.max(wait.end),
            _ => joined.push(wait),
        }
    }
    joined
}

/// The parts of an interval that none of the ordered `spans` covers.
fn outside(interval: Range<u64>, spans: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut parts = Vec::new();
    let mut start = interval.start;
    for span in spans.iter().filter(|span| span.end > interval.start && span.start < interval.end) {
        parts.push(start..span.start);
        start = start.max(span.end);
    }

    parts.push(start..interval.end);
    parts.retain(|part| !part.is_empty());
    parts
}

pub(super) fn length_without_stalls(part: &Range<u64>, history: &History) -> u64 {
    let overlaps = history.standstills.iter().map(|stall| {
        let began = stall.time.saturating_sub(stall.took);
        stall.time.min(part.end).saturating_sub(began.max(part.start))
    });
    (part.end - part.start).saturating_sub(overlaps.sum())
}

fn violation(outage: &Outage<'_>, service: &Service<'_>, history: &History) -> Option<Violation> {
    let length = if outage.longest > service.outage_max {
        seconds(outage.longest)
    } else if outage.total > service.outage_max.saturating_mul(INTERRUPTED_FACTOR) {
        format!("{} in all", seconds(outage.total))
    } else {
        return None;
    };

    let mut explanation = format!(
        "no {} for {length} although a healthy, connected majority existed; {} requests waited from {} on",
        service.successes,
        outage.requests.len(),
        seconds(outage.silence.start),
    );

    // Requests that were in flight when a fault began may still have succeeded, and others only shortly before it.
    let began = outage.silence.start.saturating_add(REST_MAX);
    if let Some(fault) = history.faults.iter().rfind(|fault| fault.phase == FaultPhase::Begin && fault.time <= began) {
        explanation += &format!(", after the start of {} ({})", fault.name, fault.detail);
    }
    Some(Violation::of("unavailable", explanation, &outage.requests[..outage.requests.len().min(SHOWN_MAX)]))
}

pub(super) fn seconds(nanoseconds: u64) -> String {
    format!("{:.1} s", nanoseconds as f64 / SECOND as f64)
}

#[cfg(test)]
#[path = "availability_tests.rs"]
mod tests;
