//! Counts large ranges without scanning them each time.
//!
//! A LIST returns the exact count of its whole range, even for a page of 500 keys out of a million (etcd has an
//! in-memory index for that; here keys are on disk). Counts are cached and advanced: to a later revision using the
//! changes in `by_revision`, and to the next page by subtracting the keys before it. So a paginated list costs only its
//! pages, and a repeated list costs only what changed.
//!
//! Without a usable cached count, the [count index](crate::count_index) is summed. A full scan is needed only if the
//! index is not built yet, or for an old revision with too many changes since.
//!
//! The alternative was per-prefix counts updated by every write. They would always be available, but every write would
//! pay, even for keys that are never listed.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{ReadOptions, ReadTier};
use xebec_store_core::{EventKind, KeyRange, Revision};

use crate::count_index::{Blocks, span};
use crate::database::Database;
use crate::encoding::{self, Malformed};
use crate::options::Column;
use crate::{DiskError, View, scan};

/// Counts below this are cheap and not cached.
const KEYS_MIN: u64 = 1_000;
/// Changes scanned to advance a count; more if the alternative is a large key scan, see [`changes_worth`].
pub(crate) const CHANGES_MAX: usize = 10_000;
/// Byte limit for scanned changes, which include their values.
const CHANGES_BYTES_MAX: usize = 16 << 20;
/// Keys scanned to advance a count to a range that starts later.
const KEYS_BETWEEN_MAX: u64 = 2_000;
/// Capacity of the count cache.
const ENTRIES_MAX: usize = 128;

/// A cached count.
#[derive(Clone)]
struct Entry {
    start: Bytes,
    /// The exclusive end of the range; `None` if unbounded.
    end: Option<Bytes>,
    at: Revision,
    count: u64,
}

/// The cached counts of one database, newest first.
#[derive(Default)]
pub(crate) struct Counts(Mutex<VecDeque<Entry>>);

impl Counts {
    /// Cached counts with the same end that can be advanced to `range` at `at`, nearest start first.
    fn candidates(&self, range: &KeyRange, at: Revision, compacted: Revision) -> Vec<Entry> {
        let end = range.end();
        let entries = self.0.lock();
        let fits = |entry: &&Entry| {
            entry.end == end && entry.start <= *range.start() && entry.at <= at && entry.at >= compacted
        };
        let mut found: Vec<Entry> = entries.iter().filter(fits).cloned().collect();
        found.sort_by(|a, b| (&b.start, b.at).cmp(&(&a.start, a.at)));
        found.truncate(2);
        found
    }

    fn remember(&self, range: &KeyRange, at: Revision, count: u64) {
        if count < KEYS_MIN {
            return;
        }
        let entry = Entry { start: range.start().clone(), end: range.end(), at, count };
        let mut entries = self.0.lock();
        entries.retain(|old| old.start != entry.start || old.end != entry.end || old.at > at);
        entries.push_front(entry);
        entries.truncate(ENTRIES_MAX);
    }
}

/// The number of keys in `range` at `at`: from a cached count, the count index, or a full scan.
pub(crate) fn count(view: &View, range: &KeyRange, at: Revision) -> Result<u64, DiskError> {
    if range.is_empty() {
        return Ok(0);
    }

    let at = at.min(view.state().revision);
    let database = view.database();
    let counts = database.counts();
    let blocks = database.count_index().within(range);

    // Then little is left to scan, and replaying many changes would cost more.
    let is_quick = blocks.as_ref().is_some_and(|blocks| blocks.is_nearly_all);
    for entry in counts.candidates(range, at, view.state().compacted) {
        let changes_max = if is_quick { CHANGES_MAX } else { changes_worth(entry.count) };
        if let Some(count) = advanced_count(view, range, at, &entry, changes_max)? {
            counts.remember(range, at, count);
            return Ok(count);
        }
    }

    let sum = blocks.map(|blocks| added_up(view, range, at, &blocks)).transpose()?.flatten();
    let count = match sum {
        Some(count) => count,
        None => scan::count(view, range, at, u64::MAX)?,
    };
    counts.remember(range, at, count);
    Ok(count)
}

/// The number of changes that is cheaper to scan than `keys` keys.
fn changes_worth(keys: u64) -> usize {
    CHANGES_MAX.max(usize::try_from(keys / 4).unwrap_or(usize::MAX))
}

/// The count of `range` at `at`, derived from a count with an earlier start or revision. `None` if that is no cheaper
/// than a scan.
fn advanced_count(
    view: &View,
    range: &KeyRange,
    at: Revision,
    entry: &Entry,
    changes_max: usize,
) -> Result<Option<u64>, DiskError> {
    let Some(grown) = growth(view.database(), range, entry.at, at, changes_max)? else { return Ok(None) };
    let mut count = entry.count;
    if entry.start < *range.start() {
        let before = KeyRange::Span { start: entry.start.clone(), end: range.start().clone() };
        let skipped = scan::count(view, &before, entry.at, KEYS_BETWEEN_MAX + 1)?;
        if skipped > KEYS_BETWEEN_MAX {
            return Ok(None);
        }
        count = count.saturating_sub(skipped);
    }
    Ok(Some(count.saturating_add_signed(grown)))
}

/// The count of `range` at `at`, from the blocks inside it and the keys at both ends. The blocks are at the newest
/// revision, which may be later than the view's, so they are rolled back to `at`. `None` if that is no cheaper than a
/// scan.
fn added_up(view: &View, range: &KeyRange, at: Revision, blocks: &Blocks) -> Result<Option<u64>, DiskError> {
    let changes_max = changes_worth(blocks.keys);
    let Some(grown) = growth(view.database(), &blocks.range, at, blocks.at, changes_max)? else { return Ok(None) };
    let before = KeyRange::Span { start: range.start().clone(), end: blocks.range.start().clone() };
    let mut count = blocks.keys.saturating_add_signed(-grown) + scan::count(view, &before, at, u64::MAX)?;
    if let Some(end) = blocks.range.end() {
        count += scan::count(view, &span(end, range.end()), at, u64::MAX)?;
    }
    Ok(Some(count))
}

/// The net number of keys added to a range after `from` through `to`, which the database has reached even if a view has
/// not. `None` if there are too many changes or some may have been compacted.
pub(crate) fn growth(
    database: &Database,
    range: &KeyRange,
    from: Revision,
    to: Revision,
    changes_max: usize,
) -> Result<Option<i64>, DiskError> {
    if from == to {
        return Ok(Some(0));
    }

    // Every revision has at least one change.
    let is_near = usize::try_from(to.0 - from.0).is_ok_and(|revisions| revisions <= changes_max);
    if !is_near {
        return Ok(None);
    }

    // These changes are read once, and could push all else out of the block cache.
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_upper_bound(encoding::revision_key(to.next(), 0));
    let mut iterator = database.db().raw_iterator_cf_opt(database.column(Column::ByRevision), options);

    // The iterator is a snapshot. Reading the state after creating it covers every compaction whose deletions it shows.
    let state = database.read_state(ReadTier::All)?;
    if state.is_none_or(|state| state.compacted > from) {
        return Ok(None);
    }

    let malformed = || database.malformed(Column::ByRevision);
    iterator.seek(encoding::revision_key(from.next(), 0));
    let mut grown = 0;
    let mut looked_at = 0;
    let mut looked_at_bytes = 0;
    while let Some(value) = iterator.value() {
        let change = encoding::parse_change(value).map_err(|Malformed| malformed())?;
        if range.contains(change.key) {
            grown += match (change.kind, change.prev_mod.0) {
                (EventKind::Put, 0) => 1,
                (EventKind::Put, _) => 0,
                // In an imported history, the previous version may have been compacted.
                (EventKind::Delete, 0) => 0,
                (EventKind::Delete, _) => -1,
            };
        }

        looked_at += 1;
        looked_at_bytes += value.len();
        if looked_at > changes_max || looked_at_bytes > CHANGES_BYTES_MAX {
            return Ok(None);
        }
        iterator.next();
    }

    database.finished(&iterator)?;
    Ok(Some(grown))
}
