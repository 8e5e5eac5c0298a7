//! For a cluster whose manifests are not [in the store](super::manifest_sync) yet, as during an upgrade.
//!
//! The manifests that were removed from a master's directory. A removal counts for the cluster, as an edit does: otherwise the
//! copy on another master would bring back a deleted object, or fight the file that has replaced it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The oldest removals are forgotten beyond this.
const REMOVALS_MAX: usize = 1_024;

/// By the file's path in the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals(BTreeMap<String, Removal>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    pub master: String,
    pub time: Timestamp,
}

/// What one master has seen, by the file's path: a removal, or `None` for a file that has appeared.
pub type Changes = BTreeMap<String, Option<Removal>>;

impl Removals {
    pub fn record(&mut self, changes: &Changes) {
        for (file, change) in changes {
            match change {
                Some(removal) => self.0.insert(file.clone(), removal.clone()),
                None => self.0.remove(file),
            };
        }

        let mut by_age: Vec<_> = self.0.iter().map(|(file, removal)| (removal.time, file.clone())).collect();
        by_age.sort();
        for (_, file) in by_age.iter().rev().skip(REMOVALS_MAX) {
            self.0.remove(file);
        }
    }

    pub fn files(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// The master on which this copy of a file was removed, unless the copy is newer than that.
    pub fn removed_on(&self, file: &str, modified: Timestamp) -> Option<&str> {
        self.0.get(file).filter(|removal| modified <= removal.time).map(|removal| removal.master.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: usize) -> Timestamp {
        Timestamp::from_second(second.try_into().unwrap()).unwrap()
    }

    fn removal(file: &str, second: usize) -> (String, Option<Removal>) {
        (file.to_owned(), Some(Removal { master: "m1".into(), time: at(second) }))
    }

    #[test]
    fn a_removal_covers_older_copies_until_the_file_is_put_back() {
        let mut removals = Removals::default();
        removals.record(&[removal("a", 10)].into());
        assert_eq!([5, 15].map(|second| removals.removed_on("a", at(second))), [Some("m1"), None]);

        removals.record(&[("a".to_owned(), None)].into());
        assert_eq!(removals.removed_on("a", at(5)), None);
    }

    #[test]
    fn the_oldest_removal_is_forgotten_first() {
        let mut removals = Removals::default();
        removals.record(&(0..=REMOVALS_MAX).map(|second| removal(&second.to_string(), second)).collect());
        assert_eq!(["0", "1"].map(|file| removals.removed_on(file, at(0))), [None, Some("m1")]);
    }
}
