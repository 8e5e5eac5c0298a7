//! The released liveness checker: the system serves requests again after each fault. Runs use `availability` instead.

use live::{
    history::{Action, FaultPhase, History, Operation},
    verdict::{Verdict, Violation},
};

/// Nanoseconds within which some request must succeed while no fault is active. On a busy machine an election takes one or
/// two seconds, and a process start a few more.
pub const RECOVERY_MAX: u64 = 10_000_000_000;
/// Nanoseconds without a request after which clients count as idle.
const REST: u64 = 3_000_000_000;
/// Requests without an answer that are shown.
const SHOWN_MAX: usize = 3;

/// Checks that requests succeeded within [`RECOVERY_MAX`] after each fault that was followed by so long a quiet period, and
/// kept succeeding until the next one. An unavailable system violates no safety property, so no other checker detects it.
#[deprecated(note = "misses outages during faults and between frequent ones; `check_all` finds them")]
pub fn check(history: &History) -> Verdict {
    let end = history.operations.iter().map(ended).max().unwrap_or(0);
    let answered = history.operations.iter().filter(|operation| operation.answer().is_some());
    let mut answers: Vec<u64> = answered.filter_map(|operation| operation.completed).collect();
    answers.sort_unstable();

    let mut looked_at = 0;
    let mut violations = Vec::new();
    for (index, fault) in history.faults.iter().enumerate().filter(|(_, fault)| fault.phase == FaultPhase::End) {
        let quiet = history.faults.get(index + 1).map_or(end, |next| next.time);
        if quiet < fault.time.saturating_add(RECOVERY_MAX) {
            continue;
        }
        looked_at += 1;

        let within = answers.iter().copied().filter(|time| (fault.time..quiet).contains(time));
        let marks: Vec<u64> = [fault.time].into_iter().chain(within).chain([quiet]).collect();
        let silences = marks.windows(2).map(|pair| (pair[0], pair[1])).filter(|(from, to)| to - from >= RECOVERY_MAX);
        let Some(asked) = silences.filter_map(|(from, to)| in_vain(history, from, to)).next() else { continue };

        let seconds = |time: u64| time / 1_000_000_000;
        let explanation = format!(
            "{} requests were made in {} s, {} s after {} ({}) was healed, and none was answered",
            asked.len(),
            seconds(RECOVERY_MAX),
            seconds(asked[0].invoked - fault.time),
            fault.name,
            fault.detail
        );
        violations.push(Violation::of("not-recovered", explanation, &asked[..asked.len().min(SHOWN_MAX)]));
    }

    Verdict::new("recovery", looked_at, format!("{looked_at} faults with time to recover from"), violations)
}

/// The requests of an interval of [`RECOVERY_MAX`] in which clients kept trying and none succeeded.
fn in_vain(history: &History, from: u64, to: u64) -> Option<Vec<&Operation>> {
    // Control loops may take their time.
    let is_asked = |operation: &&Operation| {
        (from..to).contains(&operation.invoked) && !matches!(operation.action, Action::Await { .. })
    };

    let mut asked: Vec<&Operation> = Vec::new();
    let mut until = from;
    for operation in history.operations.iter().filter(is_asked) {
        if operation.invoked > until + REST {
            asked.clear();
        }
        asked.push(operation);
        until = until.max(ended(operation).min(to));
        if until - asked[0].invoked >= RECOVERY_MAX {
            return Some(asked);
        }
    }
    None
}

fn ended(operation: &Operation) -> u64 {
    operation.completed.unwrap_or(operation.invoked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::made::{history, ok, unknown};
    use live::{
        history::{Action, Answer, Fault},
        verdict::Judgement,
    };

    const SECOND: u64 = 1_000_000_000;

    fn read() -> Action {
        Action::Read { key: "k".into() }
    }

    fn judged(operations: Vec<Operation>, faults: &[(FaultPhase, u64)]) -> Judgement {
        let mut history = history(operations);
        let fault = |(phase, seconds): &(FaultPhase, u64)| {
            let name = "power-loss-all".to_owned();
            let detail = "m1 m2 m3".to_owned();
            Fault { time: seconds * SECOND, id: 1, name, phase: *phase, detail }
        };
        history.faults = faults.iter().map(fault).collect();
        check(&history).outcome
    }

    /// A client that asks again and again, and is not answered.
    fn in_vain(seconds: std::ops::Range<u64>) -> Vec<Operation> {
        seconds.map(|second| unknown(0, second * SECOND, (second + 1) * SECOND, read())).collect()
    }

    fn answered(second: u64) -> Vec<Operation> {
        vec![ok(1, second * SECOND, (second + 1) * SECOND, read(), Answer::default())]
    }

    const FAULT: [(FaultPhase, u64); 2] = [(FaultPhase::Begin, 4), (FaultPhase::End, 8)];

    #[test]
    fn whoever_is_healed_must_answer() {
        assert_eq!(judged(in_vain(9..20), &FAULT), Judgement::Violated);
        assert_eq!(judged([in_vain(9..20), answered(16)].concat(), &FAULT), Judgement::Holds);
        assert_eq!(judged([in_vain(9..20), answered(20)].concat(), &FAULT), Judgement::Violated);
    }

    #[test]
    fn whoever_answers_must_go_on_to() {
        assert_eq!(judged([answered(9), in_vain(10..24)].concat(), &FAULT), Judgement::Violated);
        assert_eq!(judged([answered(9), in_vain(10..24), answered(16)].concat(), &FAULT), Judgement::Holds);
    }

    #[test]
    fn short_quiets_and_silent_clients_show_nothing() {
        assert_eq!(judged(in_vain(9..13), &FAULT), Judgement::Empty);
        assert_eq!(judged([in_vain(9..10), in_vain(30..31)].concat(), &FAULT), Judgement::Holds);
        assert_eq!(judged([answered(9), in_vain(10..11), answered(30)].concat(), &FAULT), Judgement::Holds);
        let again = [(FaultPhase::Begin, 4), (FaultPhase::End, 8), (FaultPhase::Begin, 12)];
        assert_eq!(judged(in_vain(9..31), &again), Judgement::Empty);
    }
}
