//! Counts the cases, and decides whether a run has passed.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::response::{Aspect, Response};

/// Differences that do not fail a run.
const EXPLAINED: &str = include_str!("explained.txt");

#[derive(Default)]
pub struct Tally {
    is_verbose: bool,
    cases: usize,
    accepted: usize,
    differences: BTreeMap<Aspect, usize>,
    unexplained: usize,
}

impl Tally {
    pub fn new(is_verbose: bool) -> Self {
        Self { is_verbose, ..Self::default() }
    }

    pub fn record(&mut self, case: &str, (stock, ours): &(Response, Response)) {
        self.cases += 1;
        self.accepted += usize::from(stock.is_success());
        let Some((aspect, sides)) = ours.difference_from(stock) else { return };
        *self.differences.entry(aspect).or_default() += 1;

        let line = format!("{aspect:?}: {case}: {sides}");
        let fails = aspect.is_grave() && !is_explained(&line);
        self.unexplained += usize::from(fails);
        if fails || self.is_verbose {
            println!("{line}");
        }
    }

    pub fn conclude(&self) -> Result<()> {
        let equal = self.cases - self.differences.values().sum::<usize>();
        println!("{} cases, of which stock accepts {}", self.cases, self.accepted);
        println!("{equal:>6} are equal");
        for (aspect, count) in &self.differences {
            println!("{count:>6} differ: {aspect:?}");
        }

        ensure!(self.unexplained == 0, "{} cases differ without an explanation", self.unexplained);
        Ok(())
    }
}

pub fn is_explained(line: &str) -> bool {
    let mut entries = EXPLAINED.lines().filter(|entry| !entry.is_empty() && !entry.starts_with('#'));
    entries.any(|entry| entry.split(" ... ").all(|part| line.contains(part)))
}
