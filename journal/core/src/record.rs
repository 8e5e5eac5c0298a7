//! One change of one key.

use crate::Author;
use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// It did not exist, and was written.
    Create,
    /// It was overwritten. A deletion that waits for finalizers is an update too, with the verb `delete`.
    Update,
    /// It was removed from the store.
    Delete,
    /// Its earlier values were erased from the journal. The key itself did not change.
    Purge,
}

/// A change as the index has it, without its values. A revision has at most one for each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The store's revision. The changes of one transaction share it.
    pub revision: i64,
    /// Times need not rise with revisions, since each API server has its own clock. An estimate if there is no author.
    pub time: Timestamp,
    /// The full key in the store.
    pub key: String,
    /// What happened.
    pub action: Action,
    /// The revision that wrote the value before; 0 if there was none, or the store no longer had it.
    pub previous_revision: i64,
    /// `None` for a write without attribution, as by an earlier release or by etcdctl.
    pub author: Option<Arc<Author>>,
    /// Whether a purge has erased the values.
    pub is_purged: bool,
}

/// A key's values around a change, as the store had them: encrypted, if they were.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Values {
    /// `None` for a creation, and if the store had compacted it.
    pub before: Option<Bytes>,
    /// `None` for a deletion.
    pub after: Option<Bytes>,
}

impl Values {
    /// The size of both.
    pub fn size_bytes(&self) -> usize {
        self.before.iter().chain(&self.after).map(Bytes::len).sum()
    }
}

/// Only sizes, since a value may be a Secret.
impl std::fmt::Debug for Values {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let size = |value: &Option<Bytes>| value.as_ref().map(Bytes::len);
        write!(formatter, "Values({:?} -> {:?} bytes)", size(&self.before), size(&self.after))
    }
}

/// A change with its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Key, time and author.
    pub entry: Entry,
    /// Both are `None` for a purge, and for what it has erased.
    pub values: Values,
}
