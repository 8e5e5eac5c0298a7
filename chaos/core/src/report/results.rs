//! The results of a run, and the summary of several.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    axis::{clock, whole, write_to},
    figures::{Distribution, Figures, longest_standstill},
    spread::{EVERY_FAULT, Spread, spreads},
};
use crate::{
    history::{Header, History},
    verdict::Verdict,
};

const SECOND: f64 = 1e9;

/// The results of a run: the content of `verdicts.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Results {
    /// What was run, when and where.
    pub run: Header,
    /// Nanoseconds that it took.
    pub duration: u64,
    /// What clients asked.
    pub operations: usize,
    /// Each checker's judgement.
    pub verdicts: Vec<Verdict>,
    /// Gaps and recoveries by kind of fault, in nanoseconds.
    pub figures: Vec<Spread>,
    /// Faults of the run.
    pub faults: usize,
    /// Longest stall of the machine, in nanoseconds.
    #[serde(default)]
    pub standstill: u64,
    /// Everything forbidden that was seen.
    pub violations: usize,
}

impl Results {
    /// Of a history and what the checkers say to it.
    pub fn new(history: &History, verdicts: Vec<Verdict>) -> Self {
        let figures = Figures::of(history);
        Self {
            run: history.header.clone(),
            duration: figures.duration,
            operations: figures.operations,
            violations: verdicts.iter().map(|verdict| verdict.violations_total).sum(),
            verdicts,
            faults: figures.faults.len(),
            standstill: longest_standstill(history, 0, u64::MAX),
            figures: spreads(history, &figures),
        }
    }

    /// Checks that hold.
    pub fn held(&self) -> usize {
        self.verdicts.iter().filter(|verdict| verdict.passes()).count()
    }
}

/// Several runs on one page of Markdown: each with its seed, and all figures together by kind of fault.
pub fn summary(runs: &[Results]) -> String {
    let sum = |part: fn(&Results) -> usize| whole(runs.iter().map(part).sum());
    let kinds: BTreeSet<_> = runs.iter().flat_map(|run| &run.figures).map(|figure| figure.fault.as_str()).collect();
    let kinds = kinds.iter().filter(|kind| **kind != EVERY_FAULT).count();
    let mut out = format!(
        "{} runs, {} in all, {} faults of {kinds} kinds, {} operations: {} violations.\n\n",
        runs.len(),
        clock(runs.iter().map(|run| run.duration).sum()),
        sum(|run| run.faults),
        sum(|run| run.operations),
        sum(|run| run.violations),
    );

    out += "| began | lasted | faults | operations | checks that hold | violations | to repeat it |\n|---|---|---|---|---|---|---|\n";
    for run in runs {
        let Results { run: Header { started, command, .. }, duration, faults, violations, .. } = run;
        let operations = whole(run.operations);
        // A command of the user's own may have what would end the table's cell or row.
        let command = command.replace('|', "\\|").replace('\n', " ");
        let held = run.held();
        let checks = run.verdicts.len();
        write_to(
            &mut out,
            format_args!(
                "| {started} | {} | {faults} | {operations} | {held} of {checks} | {violations} | `{command}` |\n",
                clock(*duration)
            ),
        );
    }
    out + &figures_table(runs)
}

/// A row for each kind of fault, a column for each figure.
fn figures_table(runs: &[Results]) -> String {
    let mut rows: BTreeMap<&str, BTreeMap<&str, Vec<u64>>> = BTreeMap::new();
    for figure in runs.iter().flat_map(|run| &run.figures).filter(|figure| figure.fault != EVERY_FAULT) {
        rows.entry(&figure.fault).or_default().entry(&figure.figure).or_default().extend(&figure.values);
    }

    let columns: BTreeSet<&str> = rows.values().flat_map(|row| row.keys().copied()).collect();
    if columns.is_empty() {
        return String::new();
    }

    let mut out = "\nSeconds at p50, p90, p99 and maximum; in brackets, the number of faults.\n\n| fault |".to_owned();
    for column in &columns {
        write_to(&mut out, format_args!(" {column} |"));
    }
    out += "\n|---|";
    out += &"---|".repeat(columns.len());

    for (fault, row) in &mut rows {
        write_to(&mut out, format_args!("\n| {fault} |"));
        for column in &columns {
            let values = Distribution::new(row.remove(column).unwrap_or_default());
            let at = |percent| values.percentile(percent).map(|value| format!("{:.2}", value as f64 / SECOND));
            let percentiles: Vec<_> = [50, 90, 99, 100].into_iter().filter_map(at).collect();
            if percentiles.is_empty() {
                out += " |";
            } else {
                write_to(&mut out, format_args!(" {} ({}) |", percentiles.join(" "), values.count()));
            }
        }
    }
    out + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::{Action, Answer, Fault, FaultPhase},
        made::{history, ok},
    };

    /// A run of writes at these seconds, with a fault at 3 s.
    fn run(seed: u64, seconds: &[u64]) -> Results {
        let write = |end: &u64| {
            let action = Action::Write { key: "x".into(), value: i64::try_from(*end).unwrap() };
            ok(0, end * 1_000_000_000 - 1, end * 1_000_000_000, action, Answer::default())
        };
        let mut history = history(seconds.iter().map(write).collect());
        history.header.seed = seed;
        history.header.command = format!("xebec chaos --seed {seed}");
        let fault = |time, phase| Fault { time, id: 1, name: "kill-leader".into(), phase, detail: "m1".into() };
        history.faults = vec![fault(3_000_000_000, FaultPhase::Begin), fault(4_000_000_000, FaultPhase::End)];
        let verdicts = vec![Verdict::new("set", 1, String::new(), Vec::new())];
        Results::new(&history, verdicts)
    }

    #[test]
    fn runs_are_told_together_with_their_seeds_and_figures() {
        let runs = [run(7, &[1, 2, 5, 6]), run(8, &[1, 2, 4, 6])];
        // As from `verdicts.json`.
        let text = serde_json::to_string(&runs).unwrap();
        let told = summary(&serde_json::from_str::<Vec<Results>>(&text).unwrap());
        assert!(told.starts_with("2 runs, 0:12 in all, 2 faults of 1 kinds, 8 operations: 0 violations."), "{told}");
        assert!(told.contains("| 1 of 1 | 0 | `xebec chaos --seed 8` |"), "{told}");
        assert!(told.contains("| kill-leader | "), "{told}");
        assert!(told.contains(" 2.00 3.00 3.00 3.00 (2) |"), "{told}");
    }
}
