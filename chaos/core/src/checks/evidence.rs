//! Whether a safety checker had enough to check. Requests that went unanswered contradict nothing, so a system that is down
//! would otherwise pass.

use crate::{
    history::{Action, History},
    verdict::{Judgement, Verdict},
};

/// Observations without which a workload whose requests mostly failed is undecided.
const OBSERVATIONS_MIN: usize = 5;

/// What a request is to its workload's checker.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Its answer can reveal a violation.
    Observation,
    /// It is needed before there is something to observe.
    Preparation,
}

fn checker_and_role(action: &Action) -> Option<(&'static str, Role)> {
    Some(match action {
        Action::Read { .. } | Action::Cas { .. } => ("linearizable", Role::Observation),
        Action::Txn { .. } => ("serializable", Role::Observation),
        Action::Add { .. } => ("set", Role::Preparation),
        Action::ReadSet { .. } => ("set", Role::Observation),
        Action::Increment { .. } => ("counter", Role::Preparation),
        Action::ReadCounter { .. } => ("counter", Role::Observation),
        Action::Transfer { .. } => ("bank", Role::Preparation),
        Action::ReadAccounts => ("bank", Role::Observation),
        Action::Acquire { .. } => ("lock", Role::Preparation),
        Action::Guarded { .. } => ("lock", Role::Observation),
        Action::Campaign { .. } => ("election", Role::Preparation),
        Action::Proclaim { .. } => ("election", Role::Observation),
        Action::Grant { .. } => ("lease", Role::Preparation),
        Action::Look { .. } => ("lease", Role::Observation),
        _ => return None,
    })
}

/// Corrects a verdict that found nothing because it saw next to nothing.
pub(super) fn weigh(mut verdict: Verdict, history: &History) -> Verdict {
    if !verdict.passes() {
        return verdict;
    }

    let mut requests = 0;
    let mut answered = 0;
    let mut observations = 0;
    for operation in &history.operations {
        if let Some((checker, role)) = checker_and_role(&operation.action)
            && checker == verdict.checker
        {
            requests += 1;
            answered += usize::from(operation.answer().is_some());
            observations += usize::from(operation.answer().is_some() && role == Role::Observation);
        }
    }

    if observations < OBSERVATIONS_MIN && answered * 2 < requests {
        verdict.outcome = Judgement::Undecided;
        verdict.summary += &format!("; only {answered} of {requests} requests were answered");
    } else if requests == 0 && verdict.checker == "linearizable" {
        // Blind writes, such as the availability probe's, fit any order.
        verdict.outcome = Judgement::Empty;
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::{Answer, Operation},
        linear,
        made::{history, ok, unknown},
    };

    fn outcome(operations: Vec<Operation>) -> Judgement {
        let history = history(operations);
        weigh(linear::check(&history, linear::Limits::default()), &history).outcome
    }

    fn reads(answered: u64, unanswered: u64) -> Vec<Operation> {
        let read = || Action::Read { key: "k".into() };
        let answered = (0..answered).map(|at| ok(0, at * 2, at * 2 + 1, read(), Answer::default()));
        answered.chain((0..unanswered).map(|at| unknown(1, at * 2, at * 2 + 1, read()))).collect()
    }

    #[test]
    fn a_workload_that_was_hardly_answered_is_undecided() {
        assert_eq!(outcome(reads(0, 100)), Judgement::Undecided);
        assert_eq!(outcome(reads(2, 100)), Judgement::Undecided);
        assert_eq!(outcome(reads(20, 100)), Judgement::Holds);
        assert_eq!(outcome(reads(2, 0)), Judgement::Holds);
    }

    #[test]
    fn writes_that_no_client_reads_show_nothing() {
        let write = ok(0, 0, 1, Action::Write { key: "k".into(), value: 1 }, Answer::default());
        assert_eq!(outcome(vec![write]), Judgement::Empty);
    }
}
