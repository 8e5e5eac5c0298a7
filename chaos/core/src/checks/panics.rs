//! Panic checker.

use crate::{
    history::History,
    verdict::{Bar, Timeline, Verdict, Violation},
};

/// Checks that no process under test panicked. A panic is a broken invariant, even if the cluster recovers.
pub fn check(history: &History) -> Verdict {
    let listened = history.outputs.iter().filter(|output| output.panic.is_none()).count();
    let told = history.outputs.iter().filter_map(|output| Some((output, output.panic.as_ref()?)));
    let violations = told.map(|(output, panic)| {
        let (row, label) = (output.host.clone(), "panicked".to_owned());
        let bar = Bar { row, begin: output.time, end: Some(output.time), label, guilty: true };
        let explanation = format!("{}: {panic}", output.host);
        Violation { anomaly: "panic".to_owned(), explanation, timeline: Timeline::new(vec![bar]) }
    });
    Verdict::new("panics", listened, format!("the output of {listened} hosts"), violations.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{history::Output, verdict::Judgement};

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
}
