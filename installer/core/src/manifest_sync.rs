//! The three-way merge between a master's manifests directory and the store's copy (ADR 141).
//!
//! A master remembers what it last had in common with the store. A side that has changed since then wins. If both have, the store
//! does, and the master's file is kept under another name. No clock takes part, so an old copy never counts as an edit.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The oldest removals are forgotten beyond this.
const REMOVALS_MAX: usize = 1_024;

/// Of the files' contents, by their paths in the directory.
pub type Digests = BTreeMap<String, String>;

/// What a master last had in common with the store. It is empty on one that has just joined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Synced {
    pub generation: u64,
    pub files: Digests,
}

/// The store's copy, without the contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// Grows with each change.
    pub generation: u64,
    pub files: Digests,
    removed: BTreeMap<String, Removed>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Removed {
    generation: u64,
    digest: Option<String>,
}

/// What becomes of a file that differs. One that a side lacks is deleted from the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Push,
    Pull,
    /// Keep the master's file under another name, and then pull.
    Conflict,
}

pub fn merge(synced: &Synced, local: &Digests, stored: &Index) -> BTreeMap<String, Action> {
    let decide = |name: &String| {
        let own = local.get(name);
        // A master may have stopped between a transfer and its note of it, so the note alone does not prove that a file is new.
        let missed_removal = stored.removed.get(name).filter(|removed| removed.generation > synced.generation);

        if own == synced.files.get(name) || missed_removal.is_some_and(|removed| removed.digest.as_ref() == own) {
            Action::Pull
        } else if stored.files.get(name) == synced.files.get(name) && missed_removal.is_none() {
            Action::Push
        } else if own.is_none() {
            Action::Pull
        } else {
            Action::Conflict
        }
    };

    let names: BTreeSet<_> = local.keys().chain(stored.files.keys()).collect();
    let differing = names.into_iter().filter(|name| local.get(*name) != stored.files.get(*name));
    differing.map(|name| (name.clone(), decide(name))).collect()
}

impl Index {
    /// The next generation, in which the files with these `names` are as in `local`.
    pub fn with<'a>(mut self, names: impl IntoIterator<Item = &'a String>, local: &Digests) -> Self {
        self.generation += 1;
        for name in names {
            if let Some(digest) = local.get(name) {
                self.files.insert(name.clone(), digest.clone());
                self.removed.remove(name);
            } else {
                self.removed
                    .insert(name.clone(), Removed { generation: self.generation, digest: self.files.remove(name) });
            }
        }

        let mut by_age: Vec<_> =
            self.removed.iter().map(|(name, removed)| (removed.generation, name.clone())).collect();
        by_age.sort();
        for (_, name) in by_age.iter().rev().skip(REMOVALS_MAX) {
            self.removed.remove(name);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory with one file of this content, or an empty one.
    fn directory(content: &str) -> Digests {
        (!content.is_empty()).then(|| ("app.yaml".to_owned(), content.to_owned())).into_iter().collect()
    }

    /// The file has had these contents in the store, of which the master has seen the first `seen`.
    fn action(history: &[&str], seen: usize, local: &str) -> Option<Action> {
        let name = "app.yaml".to_owned();
        let replay = |contents: &[&str]| {
            contents.iter().fold(Index::default(), |index, content| index.with([&name], &directory(content)))
        };

        let Index { generation, files, .. } = replay(&history[..seen]);
        merge(&Synced { generation, files }, &directory(local), &replay(history)).remove(&name)
    }

    #[test]
    fn the_side_that_has_changed_wins() {
        assert_eq!(action(&[], 0, "a"), Some(Action::Push));
        assert_eq!(action(&["a"], 1, "b"), Some(Action::Push));
        assert_eq!(action(&["a"], 1, ""), Some(Action::Push));

        assert_eq!(action(&["a"], 0, ""), Some(Action::Pull));
        assert_eq!(action(&["a", "b"], 1, "a"), Some(Action::Pull));
        assert_eq!(action(&["a", "b"], 1, "b"), None);
    }

    #[test]
    fn of_two_edits_the_stores_counts_and_the_other_is_kept() {
        assert_eq!(action(&["a", "b"], 1, "c"), Some(Action::Conflict));
        assert_eq!(action(&["a", "b"], 0, "a"), Some(Action::Conflict));
        assert_eq!(action(&["a", "b"], 1, ""), Some(Action::Pull));
    }

    #[test]
    fn only_a_master_that_has_seen_a_removal_can_put_the_file_back() {
        for seen in [0, 1] {
            assert_eq!(action(&["a", ""], seen, "a"), Some(Action::Pull));
            assert_eq!(action(&["a", ""], seen, "b"), Some(Action::Conflict));
        }
        assert_eq!(action(&["a", ""], 2, "a"), Some(Action::Push));
    }
}
