//! The watch cache's index, by which a selective list or watch costs only what it selects.

use super::Entry;
use foldhash::HashMap;
use foldhash::quality::RandomState;
use std::collections::BTreeSet;
use std::hash::BuildHasher as _;
use std::sync::{Arc, LazyLock};

/// The field by which kubelets select their pods.
pub const NODE_NAME: &str = "spec.nodeName";

/// The hash of something that a request can demand of an object. It only finds candidates, to which the request's
/// selectors still apply, so a collision costs time alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct IndexKey(u64);

impl IndexKey {
    fn new(parts: (u8, &str, &str)) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);
        Self(HASHER.hash_one(parts))
    }

    /// Objects with this label.
    pub fn label(key: &str, value: &str) -> Self {
        Self::new((0, key, value))
    }

    /// Objects whose [`NODE_NAME`] is this one, which is not empty.
    pub fn node(name: &str) -> Self {
        Self::new((1, name, ""))
    }

    /// Objects of this name; for watches only, as a list finds them by key.
    pub fn name(name: &str) -> Self {
        Self::new((2, name, ""))
    }

    /// Objects in this namespace; for watches only.
    pub fn namespace(namespace: &str) -> Self {
        Self::new((3, namespace, ""))
    }

    /// The keys that an object's content gives it.
    pub(super) fn of_content(entry: &Entry) -> impl Iterator<Item = Self> {
        let labels = entry.labels.iter().map(|(key, value)| Self::label(key, value.as_str().unwrap_or_default()));
        labels.chain(entry.field(NODE_NAME).map(Self::node))
    }

    /// The keys that an object's place in the store gives it.
    pub(super) fn of_place(key: &str) -> [Self; 2] {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        [Self::name(name), Self::namespace(namespace)]
    }
}

/// Objects' keys by the index keys of their content.
#[derive(Default)]
pub(super) struct Index(HashMap<IndexKey, BTreeSet<Arc<str>>>);

impl Index {
    pub(super) fn update(&mut self, key: &Arc<str>, old: Option<&Entry>, new: Option<&Entry>) {
        if let (Some(old), Some(new)) = (old, new)
            && old.labels == new.labels
            && old.field(NODE_NAME) == new.field(NODE_NAME)
        {
            return;
        }
        for value in old.into_iter().flat_map(IndexKey::of_content) {
            if self.0.get_mut(&value).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
                self.0.remove(&value);
            }
        }
        for value in new.into_iter().flat_map(IndexKey::of_content) {
            self.0.entry(value).or_default().insert(Arc::clone(key));
        }
    }

    /// The one of `values` that the fewest objects have, and those objects' keys.
    pub(super) fn narrowest(&self, values: &[IndexKey]) -> Option<(IndexKey, &BTreeSet<Arc<str>>)> {
        static NONE: BTreeSet<Arc<str>> = BTreeSet::new();
        values.iter().map(|value| (*value, self.0.get(value).unwrap_or(&NONE))).min_by_key(|(_, keys)| keys.len())
    }
}
