//! Everything that members have in common, read from disk and added up, a stretch at a time, for comparison with other members.
//!
//! The [digest](crate::digest) is carried on with every commit. It knows the living versions, as they were read when commands were
//! applied, and tells at once who applied something else. Sums of everything else could be carried on the same way, and would bring
//! little: a version enters the history when it leaves the living ones, so that a sum of the history says once more what the digest
//! says, and every put would pay for it; a compaction would have to read all values that it removes, only to take them away from the
//! sum; and no such sum notices what changes on disk before somebody reads it. So the rest is read: a few megabytes at a time cost
//! next to nothing, and find both.
//!
//! After the same log entry ([`Keyspace::mark`]) a stretch adds up to the same at every member, however the log was cut into commits,
//! and however far each has come with removing what a compaction made unreadable: that is left out. Left out is
//! also what a member notes for itself, and the membership: a cluster's first members each write it as their own flags have it,
//! and know the others by other names, for instance out of DNS.
//!
//! The history is read from the compacted revision on. What is still needed of the part before lies among versions that await their removal,
//! and to tell them apart takes up to 32 reads each, which only members make that have not removed them yet: no stretch that the leader
//! chooses would bound that. So an [old version](View::old_version) is read with the one record that names it, by every member alike.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xebec_store_core::Revision;

use crate::encoding::{self, CurrentValue, Malformed};
use crate::options::Column;
use crate::state::{LOG_KEPT_NAME, MEMBERSHIP_NAME, STATE_NAME, State};
use crate::{DiskError, Keyspace, View, auth, digest};

/// How the column families follow each other: the small ones first.
const ORDER: [Column; 6] =
    [Column::Meta, Column::Leases, Column::LeaseKeys, Column::Current, Column::Waypoints, Column::ByRevision];

/// What a record weighs beside its bytes when a stretch is measured: many small ones take longer than a large one.
const RECORD_BYTES: u64 = 64;
/// The same for an old version, which is looked up by itself: a table's block is read for it.
const OLD_VERSION_BYTES: u64 = 4 * 1024;

/// Records between two pauses of a reading: a third of a millisecond's work where each names an old version.
const RECORDS_BETWEEN_PAUSES: u64 = 16;

/// A place has so many bytes of a key at most: it goes through the log.
const CURSOR_BYTES_MAX: usize = 1024;

/// The part that has no records of its own.
const SMALL_STATE: &str = "revisions, time and alarms";

/// A place between two records of the state; by default before all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScanCursor {
    /// The column family, by its number in [`ORDER`].
    column: usize,
    key: Vec<u8>,
}

impl ScanCursor {
    /// Before a record, and before others whose long keys begin alike.
    fn before(column: usize, key: &[u8]) -> ScanCursor {
        ScanCursor { column, key: key[..key.len().min(CURSOR_BYTES_MAX)].to_vec() }
    }
}

/// A part of the state; by default all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashRange {
    /// Where it begins.
    pub from: ScanCursor,
    /// Where it ends; `None` is behind everything.
    pub to: Option<ScanCursor>,
}

/// What the records of a stretch add up to, by what they are, in words for people.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RangeHashes(BTreeMap<String, u64>);

impl RangeHashes {
    /// What is not the same in both.
    pub fn differing<'s>(&'s self, other: &'s RangeHashes) -> Vec<&'s str> {
        let only_there = other.0.keys().filter(|name| !self.0.contains_key(*name));
        let names = self.0.keys().chain(only_there);
        names.filter(|name| self.0.get(*name) != other.0.get(*name)).map(String::as_str).collect()
    }
}

impl Keyspace {
    /// Keeps the latest commit as it is now, for whoever [takes](Keyspace::take_marked) it, in place of one that nobody took.
    pub fn mark(&self) {
        *self.marked.lock() = Some(self.view());
    }

    /// The commit that was marked last, unless somebody has taken it.
    pub fn take_marked(&self) -> Option<Arc<View>> {
        self.marked.lock().take()
    }
}

impl View {
    /// The stretch of about `bytes_max` that begins at `from`. Calls `pause` every few records.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub fn hash_range(&self, from: ScanCursor, bytes_max: u64, pause: impl FnMut()) -> Result<HashRange, DiskError> {
        let mut hash_range = HashRange { from, to: None };
        let (mut bytes, mut end) = (0, None);
        self.walk(&hash_range, pause, &mut |column, key, value| {
            if bytes >= bytes_max {
                // One that ended where it began would be read for ever.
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

    /// Reads a stretch and adds up what members have in common. Calls `pause` every few records. Writers are not held up.
    ///
    /// # Errors
    /// If the disk cannot be read, for instance because a block's checksum does not match.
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

    /// Visits the records of a stretch with the numbers of their column families; of the history, those after the compacted revision.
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

    /// Whether every member has this record, which was walked to, after the same entry of the log.
    fn is_common(&self, column: Column, key: &[u8]) -> Result<bool, DiskError> {
        let malformed = |Malformed| self.database().malformed(column);
        Ok(match column {
            Column::Meta => ![STATE_NAME, LOG_KEPT_NAME, MEMBERSHIP_NAME].contains(&key),
            Column::Waypoints => encoding::parse_waypoint_key(key).map_err(malformed)?.1 > self.state().compacted,
            Column::Leases | Column::LeaseKeys | Column::Current | Column::ByRevision => true,
        })
    }

    /// The record of the version that this one names, if that was made no later than the compacted revision. Each version that was true
    /// then is named once: by `current` if it still is, and else by the change that ended it.
    fn old_version(&self, column: Column, key: &[u8], value: &[u8]) -> Result<Option<Record>, DiskError> {
        // A record that makes no sense names nothing, and its own hash tells on it.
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

/// A version's key, its revision, and its likely place there.
type VersionName<'r> = (&'r [u8], Revision, u32);

/// The living version that a record of `current` tells of, or the version before a change.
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

/// Takes the number of a column family, a key and a value.
type Visit<'v> = dyn FnMut(usize, &[u8], &[u8]) -> Result<ControlFlow<()>, DiskError> + 'v;

/// What a record is a part of.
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
