use super::*;
use crate::{
    history::{Answer, Fault, Standstill},
    made::{failed, history, ok, unknown},
};

fn write() -> Action {
    Action::Write { key: "k".into(), value: 1 }
}

/// One write a second for two minutes; those that begin in `outage` time out.
fn writing(outage: Range<u64>) -> History {
    let operation = |second: u64| {
        let begin = second * SECOND;
        if outage.contains(&second) {
            unknown(0, begin, begin + SECOND / 2, write())
        } else {
            ok(0, begin, begin + 1, write(), Answer::default())
        }
    };
    history((0..120).map(operation).collect())
}

fn with_fault(mut history: History, name: &str, detail: &str, during: Range<u64>) -> History {
    let id = history.faults.len() as u64;
    for (second, phase) in [(during.start, FaultPhase::Begin), (during.end, FaultPhase::End)] {
        history.faults.push(Fault { time: second * SECOND, id, name: name.into(), phase, detail: detail.into() });
    }
    history
}

fn outcome(history: &History) -> Judgement {
    writes(history, &RunSettings::default()).outcome
}

#[test]
fn writes_must_succeed_during_a_fault_that_leaves_a_majority() {
    assert_eq!(outcome(&with_fault(writing(10..18), "cut-off", "m1⇸m2 m1⇸m3", 10..40)), Judgement::Holds);
    assert_eq!(outcome(&with_fault(writing(10..22), "cut-off", "m1⇸m2 m1⇸m3", 10..40)), Judgement::Violated);
    assert_eq!(outcome(&with_fault(writing(10..22), "degraded-disks", "m1 m2 m3", 10..22)), Judgement::Violated);
}

#[test]
fn the_clock_starts_when_the_majority_returns() {
    assert_eq!(outcome(&with_fault(writing(10..48), "quorum-lost", "m1 m2", 10..40)), Judgement::Holds);
    assert_eq!(outcome(&with_fault(writing(10..52), "quorum-lost", "m1 m2", 10..40)), Judgement::Violated);
}

#[test]
fn frequent_faults_do_not_hide_a_system_that_never_returns() {
    let every_twelve_seconds = |outage| {
        (0..8).fold(writing(outage), |history, n| with_fault(history, "kill-all", "m1 m2 m3", 4 + n * 12..9 + n * 12))
    };
    assert_eq!(outcome(&every_twelve_seconds(5..25)), Judgement::Holds);
    assert_eq!(outcome(&every_twelve_seconds(5..93)), Judgement::Violated);
}

#[test]
fn reads_and_failed_comparisons_do_not_end_an_outage() {
    let mut history = writing(10..25);
    let at = 17 * SECOND;
    let refused = Answer { swapped: Some(false), ..Answer::default() };
    history.operations.insert(17, ok(1, at, at + 1, Action::Read { key: "k".into() }, Answer::default()));
    history.operations.insert(17, ok(2, at, at + 1, Action::Cas { key: "k".into(), from: None, to: 2 }, refused));

    assert_eq!(outcome(&history), Judgement::Violated);
}

#[test]
fn idle_clients_and_a_stalled_machine_are_not_an_outage() {
    let mut idle = writing(10..40);
    idle.operations.drain(12..38);
    assert_eq!(outcome(&idle), Judgement::Holds);

    let mut stalled = writing(10..22);
    stalled.standstills.push(Standstill { time: 20 * SECOND, took: 5 * SECOND, stolen: 0 });
    assert_eq!(outcome(&stalled), Judgement::Holds);
}

#[test]
fn too_few_successes_or_an_unfinished_outage_decide_nothing() {
    assert_eq!(outcome(&with_fault(writing(2..120), "kill-all", "m1 m2 m3", 2..119)), Judgement::Undecided);
    assert_eq!(outcome(&writing(112..120)), Judgement::Undecided);
    assert_eq!(outcome(&writing(118..120)), Judgement::Holds);
}

#[test]
fn the_bound_is_the_runs_own() {
    let settings = RunSettings { outage_max: 30 * SECOND, ..RunSettings::default() };
    assert_eq!(writes(&writing(10..35), &settings).outcome, Judgement::Holds);
}

#[test]
fn a_scheduler_that_stands_still_is_found_although_it_catches_up() {
    let standing_still_until = |resumed: u64| {
        let pod = |second: u64| {
            let action = Action::Await { task: "scheduled".into(), object: format!("pods/d/p{second}") };
            let done = if (10..resumed).contains(&second) { resumed } else { second };
            ok(0, second * SECOND, done * SECOND + 1, action, Answer::default())
        };
        scheduling(&history((0..60).map(pod).collect()), &RunSettings::default()).outcome
    };

    assert_eq!(standing_still_until(25), Judgement::Holds);
    assert_eq!(standing_still_until(35), Judgement::Violated);
}

#[test]
fn control_loops_that_were_never_given_work_are_undecided() {
    let nothing_created = history(vec![failed(0, 0, 1, Action::Create { object: "pods/d/p".into() })]);
    let with_loops = RunSettings { workloads: vec![LOOPS_WORKLOAD.into()], ..RunSettings::default() };

    assert_eq!(reconciling(&nothing_created, &with_loops).outcome, Judgement::Undecided);
    assert_eq!(reconciling(&nothing_created, &RunSettings::default()).outcome, Judgement::Empty);
}

/// Recorded by the runner of 0.3.0 with `--workload register --rate 5 --faults kill-leader,leader-alone`.
#[test]
fn a_history_of_the_last_release_is_checked() {
    let recorded = include_str!("../../testdata/0.3.0/history.jsonl");
    let (mut history, settings) = crate::history::settings::read(recorded.as_bytes()).unwrap();
    assert_eq!(writes(&history, &settings).outcome, Judgement::Holds);

    for operation in history.operations.iter_mut().filter(|operation| operation.invoked > 4 * SECOND) {
        operation.outcome = crate::history::Outcome::Unknown("no answer in time".into());
    }
    assert_eq!(writes(&history, &settings).outcome, Judgement::Violated);
}
