//! Counts the cases, and decides whether a run has passed.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use xebec_api::Release;

use super::response::{Aspect, Response};

/// Differences that do not fail a run.
const EXPLAINED: &str = include_str!("explained.txt");

/// Which differences fail a run, and which are printed.
#[derive(Clone, Copy)]
pub struct Criteria {
    /// What both sides serve.
    pub release: Release,
    pub is_verbose: bool,
}

impl Criteria {
    pub fn explains(self, line: &str) -> bool {
        let own_release = format!("[{}] ", self.release);
        let entries = EXPLAINED.lines().filter(|entry| !entry.is_empty() && !entry.starts_with('#'));
        entries
            .map(|entry| entry.strip_prefix(own_release.as_str()).unwrap_or(entry))
            .filter(|entry| !entry.starts_with('['))
            .any(|entry| entry.split(" ... ").all(|part| line.contains(part)))
    }
}

pub struct Tally {
    criteria: Criteria,
    cases: usize,
    accepted: usize,
    differences: BTreeMap<Aspect, usize>,
    unexplained: usize,
}

impl Tally {
    pub fn new(criteria: Criteria) -> Self {
        Self { criteria, cases: 0, accepted: 0, differences: BTreeMap::new(), unexplained: 0 }
    }

    pub fn record(&mut self, case: &str, (stock, ours): &(Response, Response)) {
        self.cases += 1;
        self.accepted += usize::from(stock.is_success());
        let Some((aspect, sides)) = ours.difference_from(stock) else { return };
        *self.differences.entry(aspect).or_default() += 1;

        let line = format!("{aspect:?}: {case}: {sides}");
        let fails = aspect.is_grave() && !self.criteria.explains(&line);
        self.unexplained += usize::from(fails);
        if fails || self.criteria.is_verbose {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_one_release_explains_nothing_in_another() {
        let warning = "spec.externalIPs is deprecated and may no longer be implemented in some clusters";
        let line = format!("Warnings: create Service/web: only stock [299 - {warning:?}]; only xebec []");
        let explains = |release| Criteria { release, is_verbose: false }.explains(&line);

        assert!(explains(Release::OLDEST));
        assert!(!explains(Release::NEWEST));
    }
}
