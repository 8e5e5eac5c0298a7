//! The faults that a run did not inject.

use std::collections::BTreeMap;

use crate::history::{History, settings::RunSettings};

/// The names of the faults that never began, by reason.
pub fn faults_left_out<'run>(history: &History, settings: &'run RunSettings) -> BTreeMap<&'run str, Vec<&'run str>> {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in &settings.faults {
        if !history.faults.iter().any(|fault| fault.name.trim_end_matches('+') == name) {
            by_reason.entry("the run ended first").or_default().push(name);
        }
    }

    for (name, reason) in &settings.faults_left_out {
        by_reason.entry(reason).or_default().push(name);
    }
    by_reason
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Fault, FaultPhase};

    #[test]
    fn a_chosen_fault_that_never_began_is_left_out_too() {
        let begun = Fault { time: 0, id: 1, name: "lossy+".into(), phase: FaultPhase::Begin, detail: String::new() };
        let history = History { faults: vec![begun], ..History::default() };
        let settings = RunSettings {
            faults: vec!["lossy".into(), "halves".into()],
            faults_left_out: [("slow".into(), "needs root".into())].into(),
            ..RunSettings::default()
        };

        let expected = [("needs root", vec!["slow"]), ("the run ended first", vec!["halves"])];
        assert_eq!(faults_left_out(&history, &settings), expected.into());
    }
}
