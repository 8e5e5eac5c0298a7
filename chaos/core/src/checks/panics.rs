//! Panic checker.

use crate::{
    history::{FaultPhase, History, Output},
    verdict::{Bar, Timeline, Verdict, Violation},
};

/// What a master's supervisor logs before it restarts a child.
pub const CHILD_EXITED: &str = "child process exited";
/// Faults after which the store of the masters that they name may exit.
const STORE_MAY_EXIT: [&str; 4] = ["disk-full", "disk-failing", "limit-files", "limit-memory"];
/// Nanoseconds after a fault's end within which its exits are seen: a store that a full disk has left stuck notices that only
/// when space is back.
const EXIT_DELAY_MAX: u64 = 30_000_000_000;

/// Checks that no process under test panicked, and that no child of a master exited unless a fault made it. Either is a
/// broken invariant, even if the cluster recovers.
pub fn check(history: &History) -> Verdict {
    let listened = history.outputs.iter().filter(|output| output.panic.is_none()).count();
    let told = history.outputs.iter().filter_map(|output| Some((output, output.panic.as_ref()?)));
    let unexplained = told.filter(|(output, line)| !is_exit_by_fault(history, output, line));

    let violations = unexplained.map(|(output, panic)| {
        let (anomaly, label) = if panic.contains(CHILD_EXITED) { ("exit", "exited") } else { ("panic", "panicked") };
        let bar = Bar {
            row: output.host.clone(),
            begin: output.time,
            end: Some(output.time),
            label: label.to_owned(),
            guilty: true,
        };
        let explanation = format!("{}: {panic}", output.host);
        Violation { anomaly: anomaly.to_owned(), explanation, timeline: Timeline::new(vec![bar]) }
    });

    Verdict::new("panics", listened, format!("the output of {listened} hosts"), violations.collect())
}

fn is_exit_by_fault(history: &History, output: &Output, line: &str) -> bool {
    let Some((_, fields)) = line.split_once(CHILD_EXITED) else { return false };
    let child = fields.split('"').nth(1).unwrap_or_default();

    let mut begun = history.faults.iter().filter(|fault| fault.phase == FaultPhase::Begin && fault.time <= output.time);
    begun.any(|fault| {
        let names = |word: &str| fault.detail.split([' ', ',']).any(|named| named == word);
        let ends_child = match fault.name.as_str() {
            "child-kill" => names(child),
            name => child == "store" && STORE_MAY_EXIT.contains(&name),
        };

        let end = history.faults.iter().find(|other| other.id == fault.id && other.phase == FaultPhase::End);
        let is_recent = end.is_none_or(|end| output.time <= end.time.saturating_add(EXIT_DELAY_MAX));
        names(&output.host) && ends_child && is_recent
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{history::Fault, verdict::Judgement};

    #[test]
    fn whoever_panics_is_told() {
        let output = |panic: Option<&str>| Output { time: 5, host: "m1".into(), panic: panic.map(str::to_owned) };
        let judged = |outputs: &[Output]| {
            let verdict = check(&History { outputs: outputs.to_vec(), ..History::default() });
            (verdict.outcome, verdict.violations.iter().map(|violation| violation.explanation.clone()).collect())
        };
        assert_eq!(judged(&[]), (Judgement::Empty, Vec::<String>::new()));
        assert_eq!(judged(&[output(None)]), (Judgement::Holds, vec![]));
        assert_eq!(judged(&[output(None), output(Some("lost"))]), (Judgement::Violated, vec!["m1: lost".to_owned()]));
    }

    #[test]
    fn a_store_exits_only_by_a_fault_that_is_aimed_at_it() {
        for (name, detail, time, expected) in [
            ("child-kill", "m1 store", 15, Judgement::Holds),
            ("disk-failing", "m1", 15, Judgement::Holds),
            ("child-kill", "m1 control-loops", 15, Judgement::Violated),
            ("child-kill", "m2 store", 15, Judgement::Violated),
            ("child-pause", "m1 store", 15, Judgement::Violated),
            ("child-kill", "m1 store", 5, Judgement::Violated),
            ("child-kill", "m1 store", 21 + EXIT_DELAY_MAX, Judgement::Violated),
        ] {
            let fault = |time, phase| Fault { time, id: 1, name: name.into(), phase, detail: detail.into() };
            let output = |panic| Output { time, host: "m1".into(), panic };
            let history = History {
                faults: vec![fault(10, FaultPhase::Begin), fault(20, FaultPhase::End)],
                outputs: vec![output(None), output(Some(format!("{CHILD_EXITED}; restarting it child=\"store\"")))],
                ..History::default()
            };
            assert_eq!(check(&history).outcome, expected, "{name} {detail} at {time}");
        }
    }
}
