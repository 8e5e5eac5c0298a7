//! Data path checker: Services respond through every fault except the loss of a worker host.

use super::pods::lost;
use crate::{
    history::{Action, History, Operation},
    verdict::{Verdict, Violation},
};

/// Nanoseconds after a worker host's return in which its backends, and its own rules for Services, need not be right yet.
const SETTLE_MAX: u64 = 20_000_000_000;
/// Worker hosts have numbers up to this.
const HOSTS_MAX: u8 = 100;

/// Whether every request to a Service was answered, unless a host was lost then or shortly before: backends are gone.
pub fn path(history: &History) -> Verdict {
    let asked = |operation: &&Operation| matches!(operation.action, Action::Probe { .. });
    let probes: Vec<&Operation> = history.operations.iter().filter(asked).collect();

    let excused = |probe: &Operation, end: u64| {
        (1..=HOSTS_MAX)
            .any(|number| lost(history, &format!("n{number}"), probe.invoked.saturating_sub(SETTLE_MAX), end))
    };
    // A probe that was in flight when the run ended did not fail.
    let silent =
        |probe: &&Operation| probe.answer().is_none() && probe.completed.is_some_and(|end| !excused(probe, end));

    let explain = || "a Service did not answer, though no host was lost".to_owned();
    let silent = probes.iter().copied().filter(silent);
    let violations = silent.map(|probe| Violation::of("no-answer", explain(), &[probe])).collect();
    Verdict::new("data-path", probes.len(), format!("{} requests to Services", probes.len()), violations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        checks::testing::{anomalies, holds},
        history::{Answer, Fault, FaultPhase},
        made::{history, ok, unknown},
    };

    fn probe() -> Action {
        Action::Probe { service: "d/web".into() }
    }

    #[test]
    fn services_answer() {
        holds(path, vec![ok(0, 0, 1, probe(), Answer::default())]);
        anomalies(path, vec![unknown(0, 0, 1, probe())], &["no-answer"]);
    }

    #[test]
    fn services_need_not_answer_while_a_host_is_lost() {
        let refused = |at: u64, detail: &str| {
            let mut history = history(vec![unknown(0, at, at + 1, probe())]);
            let fault = |time, phase| Fault { time, id: 1, name: "f".into(), phase, detail: detail.into() };
            history.faults = vec![fault(10, FaultPhase::Begin), fault(20, FaultPhase::End)];
            path(&history).violations.len()
        };
        assert_eq!([refused(5, "n2 host"), refused(15, "n2 host"), refused(25, "n2 host")], [1, 0, 0]);
        assert_eq!(refused(21 + SETTLE_MAX, "n2 host"), 1);
        assert_eq!([refused(15, "n2 agent"), refused(15, "n2 runtime"), refused(15, "m1")], [1, 1, 1]);
    }
}
