//! Hashes all replicated state from disk, one range at a time, for comparison with other members.
//!
//! The [digest](crate::digest) is updated by every commit. It covers the live versions as read during apply, and
//! immediately detects a member that applied something else. Incremental hashes of the remaining state would add
//! little. A version enters the history when it leaves the live set, so a history hash would repeat the digest at a
//! cost to every put; a compaction would have to read every value that it removes just to subtract it; and no
//! incremental hash detects corruption of data at rest. So the rest is scanned: a few megabytes at a time cost almost
//! nothing and detect both kinds of fault.
//!
//! After the same log entry ([`Keyspace::mark`]) a range has the same hashes on every member, regardless of commit
//! batching and of progress in removing compacted versions, which are excluded. Member-local records are excluded too,
//! and so is the membership: each initial member writes it from its own flags and may know the others by different
//! names, for example from DNS.
//!
//! The history is scanned from the compact revision on. Older versions that are still needed lie among versions
//! awaiting removal. Telling them apart takes up to 32 reads each, only on members that have not removed them yet, so
//! no range chosen by the leader would bound that work. Instead, every member reads an [old version](View::old_version)
//! through the one record that refers to it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xebec_store_core::Revision;

use crate::encoding::{self, CurrentValue, Malformed};
use crate::options::Column;
use crate::state::{LOG_KEPT_NAME, MEMBERSHIP_NAME, STATE_NAME, State};
use crate::{DiskError, Keyspace, View, auth, digest};

/// The scan order of the column families: small ones first.
const ORDER: [Column; 6] =
    [Column::Meta, Column::Leases, Column::LeaseKeys, Column::Current, Column::Waypoints, Column::ByRevision];

/// The per-record overhead when sizing a range, since many small records take longer than one large one.
const RECORD_BYTES: u64 = 64;
/// The same for an old version, whose point lookup reads a table block.
const OLD_VERSION_BYTES: u64 = 4 * 1024;

/// Records between two yields: about 0.3 ms of work if each refers to an old version.
const RECORDS_BETWEEN_PAUSES: u64 = 16;

/// The maximum key length in a cursor, which goes through the Raft log.
const CURSOR_BYTES_MAX: usize = 1024;

/// The part that has no records of its own.
const SMALL_STATE: &str = "revisions, time and alarms";

/// A position between two records of the state; by default the start.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScanCursor {
    /// The column family's index in [`ORDER`].
    column: usize,
    key: Vec<u8>,
}

impl ScanCursor {
    /// The position before a record, and before others whose long keys share its prefix.
    fn before(column: usize, key: &[u8]) -> ScanCursor {
        ScanCursor { column, key: key[..key.len().min(CURSOR_BYTES_MAX)].to_vec() }
    }
}

/// A range of the state; by default all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashRange {
    /// The start.
    pub from: ScanCursor,
    /// The end; `None` if unbounded.
    pub to: Option<ScanCursor>,
}

/// The hashes of a range's records, keyed by a human-readable category.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RangeHashes(BTreeMap<String, u64>);

impl RangeHashes {
    /// The categories whose hashes differ.
    pub fn differing<'s>(&'s self, other: &'s RangeHashes) -> Vec<&'s str> {
        let only_there = other.0.keys().filter(|name| !self.0.contains_key(*name));
        let names = self.0.keys().chain(only_there);
        names.filter(|name| self.0.get(*name) != other.0.get(*name)).map(String::as_str).collect()
    }
}

impl Keyspace {
    /// Pins the latest commit for [`Keyspace::take_marked`], replacing any that was not taken.
    pub fn mark(&self) {
        *self.marked.lock() = Some(self.view());
    }

    /// Takes the most recently marked commit, if it is still there.
    pub fn take_marked(&self) -> Option<Arc<View>> {
        self.marked.lock().take()
    }
}

impl View {
    /// The range of about `bytes_max` that starts at `from`. Calls `pause` every few records.
    ///
    /// # Errors
    /// On a read error.
    pub fn hash_range(&self, from: ScanCursor, bytes_max: u64, pause: impl FnMut()) -> Result<HashRange, DiskError> {
        let mut hash_range = HashRange { from, to: None };
        let mut bytes = 0;
        let mut end = None;

        self.walk(&hash_range, pause, &mut |column, key, value| {
            if bytes >= bytes_max {
                // An empty range would never make progress.
                end = Some(ScanCursor::before(column, key)).filter(|end| *end > hash_range.from);
                if end.is_some() {
                    return Ok(ControlFlow::Break(()));
                }
            }

            bytes += RECORD_BYTES + (key.len() + value.len()) as u64;
            if let Some(old) = self.old_version(ORDER[column], key, value)? {
                bytes += OLD_VERSION_BYTES + old.value.len() as u64;
            }
            Ok(ControlFlow::Continue(()))
        })?;

        hash_range.to = end;
        Ok(hash_range)
    }

    /// Hashes the replicated records of a range. Calls `pause` every few records. Does not block writers.
    ///
    /// # Errors
    /// On a read error, such as a block checksum mismatch.
    pub fn range_hashes(&self, hash_range: &HashRange, pause: impl FnMut()) -> Result<RangeHashes, DiskError> {
        let State { revision, compacted, cluster_time, alarms, digest, .. } = self.state();
        let small = bincode::serialize(&(revision, compacted, cluster_time, alarms, digest))
            .expect("the state is plain data, which bincode can always write");
        let mut sums = BTreeMap::from([(SMALL_STATE, digest::of_record(&[], &small))]);

        let mut add = |column, key: &[u8], value: &[u8]| {
            let sum = sums.entry(part(column, key)).or_default();
            *sum = sum.wrapping_add(digest::of_record(key, value));
        };

        self.walk(hash_range, pause, &mut |column, key, value| {
            let column = ORDER[column];
            if self.is_common(column, key)? {
                add(column, key, value);
            }
            if let Some(old) = self.old_version(column, key, value)? {
                add(Column::ByRevision, &old.key, &old.value);
            }
            Ok(ControlFlow::Continue(()))
        })?;

        Ok(RangeHashes(sums.into_iter().map(|(name, sum)| (name.to_owned(), sum)).collect()))
    }

    /// Visits a range's records with their column family indexes. In the history, only records after the compact
    /// revision are visited.
    fn walk(&self, hash_range: &HashRange, mut pause: impl FnMut(), visit: &mut Visit<'_>) -> Result<(), DiskError> {
        let HashRange { from, to } = hash_range;
        let mut visited: u64 = 0;
        let uncompacted = encoding::revision_key(self.state().compacted.next(), 0);

        for (number, column) in ORDER.into_iter().enumerate().skip(from.column) {
            let first: &[u8] = if number == from.column { &from.key } else { &[] };
            let mut iterator = self.iterate_once(column);
            iterator.seek(if column == Column::ByRevision { first.max(&uncompacted) } else { first });

            while let Some((key, value)) = iterator.item() {
                let is_behind = to.as_ref().is_some_and(|to| (number, key) >= (to.column, to.key.as_slice()));
                if is_behind || visit(number, key, value)?.is_break() {
                    return Ok(());
                }

                visited += 1;
                if visited.is_multiple_of(RECORDS_BETWEEN_PAUSES) {
                    pause();
                }
                iterator.next();
            }
            self.database().finished(&iterator)?;
        }

        Ok(())
    }

    /// Whether every member has this visited record after the same log entry.
    fn is_common(&self, column: Column, key: &[u8]) -> Result<bool, DiskError> {
        let malformed = |Malformed| self.database().malformed(column);
        Ok(match column {
            Column::Meta => ![STATE_NAME, LOG_KEPT_NAME, MEMBERSHIP_NAME].contains(&key),
            Column::Waypoints => encoding::parse_waypoint_key(key).map_err(malformed)?.1 > self.state().compacted,
            Column::Leases | Column::LeaseKeys | Column::Current | Column::ByRevision => true,
        })
    }

    /// The record of the version that this one refers to, if that is at or before the compact revision. Each version
    /// live at that revision is referred to exactly once: by `current` if it is still live, otherwise by the change
    /// that superseded it.
    fn old_version(&self, column: Column, key: &[u8], value: &[u8]) -> Result<Option<Record>, DiskError> {
        // A malformed record refers to nothing; its own hash exposes it.
        let Ok(Some((key, revision, likely_sub))) = named_version(column, key, value) else { return Ok(None) };
        if revision.0 == 0 || revision > self.state().compacted {
            return Ok(None);
        }
        self.put_at(key, revision, likely_sub, |sub, change| {
            Ok(Record { key: encoding::revision_key(revision, sub), value: encoding::change_value(change) })
        })
    }
}

/// A record of `by_revision`.
struct Record {
    key: [u8; 12],
    value: Vec<u8>,
}

/// A version's key, revision and likely sub-revision.
type VersionName<'r> = (&'r [u8], Revision, u32);

/// The live version that a `current` record refers to, or the version before a change.
fn named_version<'r>(column: Column, key: &'r [u8], value: &'r [u8]) -> Result<Option<VersionName<'r>>, Malformed> {
    Ok(match column {
        Column::Current => {
            let current = encoding::parse_current(value)?;
            let sub = match current.value {
                CurrentValue::ByRevision { sub, .. } => sub,
                CurrentValue::AtHand(_) => 0,
            };
            Some((key, encoding::parse_numbers(current.header)?.mod_revision, sub))
        }
        Column::ByRevision => {
            let change = encoding::parse_change(value)?;
            Some((change.key, change.prev_mod, encoding::parse_revision_key(key)?.1))
        }
        Column::Meta | Column::Leases | Column::LeaseKeys | Column::Waypoints => None,
    })
}

/// Takes a column family index, a key and a value.
type Visit<'v> = dyn FnMut(usize, &[u8], &[u8]) -> Result<ControlFlow<()>, DiskError> + 'v;

/// A record's category.
fn part(column: Column, key: &[u8]) -> &'static str {
    match column {
        Column::Meta if key.starts_with(auth::PREFIX) => "users and roles",
        Column::Meta => "cluster records",
        Column::Leases => "leases",
        Column::LeaseKeys => "keys of leases",
        Column::Current => "keys",
        Column::Waypoints => "waypoints",
        Column::ByRevision => "history",
    }
}
