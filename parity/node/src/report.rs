//! The differences of a run, grouped by kind, and those that the compatibility page explains.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::{known, snapshot::Difference};

pub(crate) struct Report {
    pub(crate) pods: usize,
    pub(crate) flow_scenarios: usize,
    pub(crate) values: usize,
    dir: PathBuf,
    /// The cases that have each kind of difference.
    unexplained: BTreeMap<String, BTreeSet<String>>,
    explained: BTreeMap<&'static str, BTreeSet<String>>,
}

pub(crate) fn is_known(difference: &Difference) -> bool {
    known::explain(difference).is_some()
}

impl Report {
    pub(crate) fn new(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        Ok(Self {
            pods: 0,
            flow_scenarios: 0,
            values: 0,
            dir: dir.to_owned(),
            unexplained: BTreeMap::new(),
            explained: BTreeMap::new(),
        })
    }

    /// Prints the first difference of each kind. The case's file gets all of them, and the `details`.
    pub(crate) fn add(&mut self, case: &str, history: &str, differences: &[Difference], details: &Value) -> Result<()> {
        let mut text = String::new();
        for difference @ Difference { path, ours, stock } in differences {
            if let Some(explanation) = known::explain(difference) {
                self.add_known(case, explanation);
                continue;
            }

            let shown =
                |value: &Option<String>| value.as_ref().map_or("absent".to_owned(), |value| format!("{value:?}"));
            let entry = format!("{path}\n    ours:  {}\n    stock: {}\n", shown(ours), shown(stock));
            let cases = self.unexplained.entry(kind(path)).or_default();
            if cases.is_empty() {
                print!("{case}: {entry}");
            }
            cases.insert(case.to_owned());
            text += &entry;
        }

        if !text.is_empty() {
            let mut file = fs::File::options().create(true).append(true).open(self.dir.join(format!("{case}.txt")))?;
            writeln!(file, "after {history}\n{text}{details}")?;
        }
        Ok(())
    }

    pub(crate) fn add_known(&mut self, case: &str, explanation: &'static str) {
        self.explained.entry(explanation).or_default().insert(case.to_owned());
    }

    /// Fails if a difference is unexplained.
    pub(crate) fn finish(self) -> Result<()> {
        println!(
            "compared {} values, with {} seeded pods and {} flow scenarios",
            self.values, self.pods, self.flow_scenarios
        );
        for (explanation, cases) in &self.explained {
            println!("known, in {} cases: {explanation}", cases.len());
        }

        let cases: BTreeSet<&String> = self.unexplained.values().flatten().collect();
        ensure!(
            cases.is_empty(),
            "{} kinds of difference in {cases:?}; see {}",
            self.unexplained.len(),
            self.dir.display()
        );
        println!("no other difference");
        Ok(())
    }
}

/// A path without the names of its items.
fn kind(path: &str) -> String {
    path.split(['[', ']']).step_by(2).collect()
}
