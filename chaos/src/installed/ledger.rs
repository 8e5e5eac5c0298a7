//! The acknowledged writes of a run, and the checks on them.

use std::{collections::BTreeSet, ops::Range};

use anyhow::{Result, ensure};

/// The writes of one client, which makes them one after the other.
#[derive(Clone, Default)]
pub struct Ledger {
    /// The name of each Secret, and its revision.
    writes: Vec<(String, u64)>,
    /// The writes that a restore said it would lose.
    forfeited: Vec<Range<usize>>,
    /// The files that the manifests directories must have.
    pub manifests: BTreeSet<String>,
}

impl Ledger {
    pub fn count(&self) -> usize {
        self.writes.len()
    }

    pub fn record(&mut self, name: String, revision: u64) {
        self.writes.push((name, revision));
    }

    /// Allows the loss of the writes from number `first` up to the one in flight.
    pub fn forfeit_since(&mut self, first: usize) {
        self.forfeited.push(first..self.count() + 1);
    }

    /// `found` are the Secrets that a master has.
    pub fn check_present(&self, master: &str, found: &BTreeSet<String>) -> Result<()> {
        let required = self
            .writes
            .iter()
            .enumerate()
            .filter(|(number, _)| !self.forfeited.iter().any(|range| range.contains(number)));
        let lost: Vec<_> = required.map(|(_, (name, _))| name).filter(|name| !found.contains(*name)).collect();
        ensure!(lost.is_empty(), "{master} has lost {} acknowledged writes, the first of them {}", lost.len(), lost[0]);
        Ok(())
    }

    /// Forfeited writes count too: a client may have seen their revisions.
    pub fn check_revisions(&self) -> Result<()> {
        for ((earlier, before), (later, after)) in self.writes.iter().zip(self.writes.iter().skip(1)) {
            ensure!(after > before, "the revision went from {before} for {earlier} back to {after} for {later}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_may_lose_only_what_it_announced_and_reuse_no_revision() {
        let mut ledger = Ledger::default();
        ledger.record("before".into(), 1);
        ledger.record("forfeited".into(), 2);
        ledger.forfeit_since(1);
        ledger.record("in flight".into(), 3);
        ledger.check_revisions().unwrap();
        ledger.record("after".into(), 3);
        ledger.check_revisions().unwrap_err();

        let passes =
            |found: &[&str]| ledger.check_present("m1", &found.iter().map(ToString::to_string).collect()).is_ok();
        assert!(passes(&["before", "after"]) && !passes(&["before"]) && !passes(&["after"]));
    }
}
