//! The keys of the revisions that watchers have recently read from disk.
//!
//! `by_revision` holds each change with its value, so a watcher that catches up reads the values of all other ranges too. An API
//! server has some sixty watchers, which start and fall behind together. Behind a gigabyte of one tenant's objects, none of them
//! would catch up if each read all of it. So they look for their next change one at a time, and note the keys for each other.

use std::collections::BTreeMap;

use rocksdb::{DB, DBRawIteratorWithThreadMode};
use xebec_store_core::{KeyRange, Revision};

use crate::encoding::{self, Malformed};
use crate::options::Column;
use crate::{DiskError, View};

/// Beyond this size, all keys are forgotten.
const BYTES_MAX: usize = 2 << 20;
/// What a key counts for besides its length.
const KEY_OVERHEAD_BYTES: usize = 128;
/// What one watcher reads while the others wait.
const READ_CHANGES_MAX: usize = 4_096;
const READ_BYTES_MAX: usize = 16 << 20;

/// Invariant: a revision is here with all of its keys, or not at all.
#[derive(Default)]
pub(crate) struct ChangedKeys {
    by_revision: BTreeMap<Revision, Vec<Box<[u8]>>>,
    bytes: usize,
}

/// How far a range is known to be unchanged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unchanged {
    /// Up to this revision, which has to be read.
    Before(Revision),
    /// Through this revision. Later ones were not looked at.
    Through(Revision),
}

impl ChangedKeys {
    /// `None` if `from` itself is unknown.
    fn recall(&self, from: Revision, to: Revision, range: &KeyRange) -> Option<Unchanged> {
        let mut at = from;
        while at <= to
            && let Some(keys) = self.by_revision.get(&at)
        {
            if keys.iter().any(|key| range.contains(key)) {
                return Some(Unchanged::Before(at));
            }
            at = at.next();
        }
        (at > from).then_some(Unchanged::Through(at.previous()))
    }

    fn note(&mut self, revision: Revision, keys: Vec<Box<[u8]>>) {
        // A revision without changes may be a future one.
        if !keys.is_empty() {
            self.bytes += keys.iter().map(|key| key.len() + KEY_OVERHEAD_BYTES).sum::<usize>();
            self.by_revision.insert(revision, keys);
        }
    }
}

/// Skips the revisions from `from` on that do not change `range`. `iterator` is one over `by_revision` that ends after `to`.
pub(crate) fn skip_unchanged(
    view: &View,
    iterator: &mut DBRawIteratorWithThreadMode<'_, DB>,
    from: Revision,
    to: Revision,
    range: &KeyRange,
) -> Result<Unchanged, DiskError> {
    let malformed = |Malformed| view.database().malformed(Column::ByRevision);

    let mut known = view.database().changed_keys().lock();
    if let Some(unchanged) = known.recall(from, to, range) {
        return Ok(unchanged);
    }
    if known.bytes > BYTES_MAX {
        *known = ChangedKeys::default();
    }

    let mut at = from;
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    let mut read_changes = 0;
    let mut read_bytes = 0;
    iterator.seek(encoding::revision_key(from, 0));
    while let Some((entry, value)) = iterator.item() {
        let (revision, _) = encoding::parse_revision_key(entry).map_err(malformed)?;
        if revision != at {
            known.note(at, std::mem::take(&mut keys));
            let is_enough = read_changes >= READ_CHANGES_MAX || read_bytes >= READ_BYTES_MAX;
            if is_enough || known.by_revision.contains_key(&revision) {
                return Ok(Unchanged::Through(revision.previous()));
            }
            at = revision;
        }

        // The deletion of a large range has too many keys to note.
        let key = encoding::parse_change(value).map_err(malformed)?.key;
        if range.contains(key) || keys.len() >= READ_CHANGES_MAX {
            return Ok(Unchanged::Before(at));
        }

        keys.push(key.into());
        read_changes += 1;
        read_bytes += value.len();
        iterator.next();
    }

    view.database().finished(iterator)?;
    known.note(at, keys);
    Ok(Unchanged::Through(to))
}

#[cfg(test)]
mod tests {
    use xebec_store_core::{Command, Put};

    use super::*;
    use crate::testing::commit;
    use crate::{Keyspace, Options};

    #[test]
    fn what_one_watcher_has_read_the_others_need_not() {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = Keyspace::open(dir.path(), Options::default()).unwrap();
        let put = |key: &'static str| Command::Put(Put { key: key.into(), ..Put::default() });
        commit(&keyspace, &[put("a"), put("b"), put("a")]);

        let view = keyspace.view();
        let skip = |prefix: &str, readable_below: i64| {
            let end = encoding::revision_key(Revision(readable_below), 0).to_vec();
            let mut iterator = view.iterate(Column::ByRevision, Some(end));
            let range = KeyRange::prefix(prefix.as_bytes());
            skip_unchanged(&view, &mut iterator, Revision(2), Revision(4), &range).unwrap()
        };
        assert_eq!(skip("c", 5), Unchanged::Through(Revision(4)));

        // These iterators yield nothing.
        assert_eq!(skip("a", 2), Unchanged::Before(Revision(2)));
        assert_eq!(skip("b", 2), Unchanged::Before(Revision(3)));
        assert_eq!(skip("d", 2), Unchanged::Through(Revision(4)));
    }
}
