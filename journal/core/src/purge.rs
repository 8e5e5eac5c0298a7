//! The purges that a journal has recorded, and which values they erase.

use crate::{Action, Entry, Record, Values};
use std::collections::BTreeMap;

/// The revision of each key's last purge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Purges(BTreeMap<String, i64>);

impl Purges {
    /// Takes note of an entry, if it is a purge. Returns whether it erases more than those noted before.
    pub fn note(&mut self, entry: &Entry) -> bool {
        let is_new = entry.action == Action::Purge && self.0.get(&entry.key).is_none_or(|last| *last < entry.revision);
        if is_new {
            self.0.insert(entry.key.clone(), entry.revision);
        }
        is_new
    }

    /// Whether none was noted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The same keys at every revision: for the history of another store, whose revisions do not compare.
    #[must_use]
    pub fn at_all_revisions(&self) -> Self {
        Self(self.0.keys().map(|key| (key.clone(), i64::MAX)).collect())
    }

    /// Whether an entry still has values that must go.
    pub fn erases(&self, entry: &Entry) -> bool {
        let has_values = !entry.is_purged && entry.action != Action::Purge;
        has_values && self.0.get(&entry.key).is_some_and(|purged| entry.revision < *purged)
    }

    /// Erases a record's values if they must go.
    pub fn apply(&self, record: &mut Record) {
        if self.erases(&record.entry) {
            record.entry.is_purged = true;
            record.values = Values::default();
        }
    }
}
