//! An index from a label to items.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use imbl::{OrdMap, OrdSet};

use crate::visits;

/// A key and its value.
pub(crate) type Label<'a> = (&'a String, &'a String);

/// Only a label's hash is stored, so the caller must check each item that it finds.
#[derive(Clone, Debug, Default)]
pub(crate) struct LabelIndex<T: Ord>(OrdMap<u64, OrdSet<T>>);

impl<T: Ord + Clone> LabelIndex<T> {
    pub(crate) fn insert(&mut self, label: Label<'_>, item: T) {
        self.0.entry(hash(label)).or_default().insert(item);
    }

    pub(crate) fn remove(&mut self, label: Label<'_>, item: &T) {
        let hash = hash(label);
        let Some(items) = self.0.get_mut(&hash) else { return };

        items.remove(item);
        if items.is_empty() {
            self.0.remove(&hash);
        }
    }

    pub(crate) fn get(&self, label: Label<'_>) -> impl Iterator<Item = &T> {
        self.0.get(&hash(label)).into_iter().flatten().inspect(|_| visits::record())
    }

    /// The label with the fewest items.
    pub(crate) fn rarest<'a>(&self, labels: impl Iterator<Item = Label<'a>>) -> Option<Label<'a>> {
        labels.min_by_key(|label| self.0.get(&hash(*label)).map_or(0, OrdSet::len))
    }
}

fn hash(label: Label<'_>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(label)
}
