//! How many keys a large range has, without going through all of them each time.
//!
//! A LIST answers with the exact count of its whole range, be its page 500 keys of a million (etcd keeps its index in memory
//! for that; here it is on disk). What was counted once is remembered and carried on: to a later revision by the changes
//! since, which `by_revision` has; and to the next page by the keys before it. So a list of pages costs what its pages cost,
//! and a list that is repeated costs what changed meanwhile.
//!
//! What was not counted yet, or too long ago, is added up from the blocks between [fences](crate::count_index). All keys are gone
//! through only where those are not there yet, and for a past from which too much has changed.
//!
//! Counts kept per prefix with every write were the alternative: always there, but paid for by every write, also of what
//! nobody lists.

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

/// Counts below this are not worth remembering: they are quickly taken.
const KEYS_MIN: u64 = 1_000;
/// Changes that are gone through to carry a count on; more where the alternative is to go through many keys, see
/// [`changes_worth`].
pub(crate) const CHANGES_MAX: usize = 10_000;
/// Bytes of changes that are gone through: each has its value.
const CHANGES_BYTES_MAX: usize = 16 << 20;
/// Keys that are gone through to carry a count on to a range that begins later.
const KEYS_BETWEEN_MAX: u64 = 2_000;
/// Counts that are remembered.
const ENTRIES_MAX: usize = 128;

/// A count that was taken.
#[derive(Clone)]
struct Entry {
    start: Bytes,
    /// The key behind the range; `None` is no end.
    end: Option<Bytes>,
    at: Revision,
    count: u64,
}

/// The counts of one database, the latest first.
#[derive(Default)]
pub(crate) struct Counts(Mutex<VecDeque<Entry>>);

impl Counts {
    /// Counts with the same end that may be carried on to `range` at `at`, those that begin nearest first.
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

/// How many keys `range` has at `at`: a remembered count carried on, or the blocks in it, or all of them gone through.
pub(crate) fn count(view: &View, range: &KeyRange, at: Revision) -> Result<u64, DiskError> {
    if range.is_empty() {
        return Ok(0);
    }
    let at = at.min(view.state().revision);
    let database = view.database();
    let counts = database.counts();
    let blocks = database.count_index().within(range);
    // Then little is left to go through, and many changes would be more.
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

/// How many changes are less work than so many keys.
fn changes_worth(keys: u64) -> usize {
    CHANGES_MAX.max(usize::try_from(keys / 4).unwrap_or(usize::MAX))
}

/// The count of `range` at `at`, from one of a range that begins earlier or at an earlier revision. `None` if that is as
/// much work as counting.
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

/// The count of `range` at `at`, from the blocks in it and the keys before and behind them. The blocks are at the newest
/// revision, which may be later than the view's: they are taken back to `at`. `None` if that is as much work as counting.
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

/// By how many keys a range has grown after `from` through `to`, which the database has come to, whatever a view shows. `None`
/// if too much has changed to look at, or a compaction may have taken some of it.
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
    // Every revision has a change at least.
    let is_near = usize::try_from(to.0 - from.0).is_ok_and(|revisions| revisions <= changes_max);
    if !is_near {
        return Ok(None);
    }
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(encoding::revision_key(to.next(), 0));
    let mut iterator = database.db().raw_iterator_cf_opt(database.column(Column::ByRevision), options);
    // The iterator shows the database as it was when it was made. Asked after that, no compaction is missed whose work it shows.
    let state = database.read_state(ReadTier::All)?;
    if state.is_none_or(|state| state.compacted > from) {
        return Ok(None);
    }
    let malformed = || database.malformed(Column::ByRevision);
    iterator.seek(encoding::revision_key(from.next(), 0));
    let (mut grown, mut looked_at, mut looked_at_bytes) = (0, 0, 0);
    while let Some(value) = iterator.value() {
        let change = encoding::parse_change(value).map_err(|Malformed| malformed())?;
        if range.contains(change.key) {
            grown += match (change.kind, change.prev_mod.0) {
                (EventKind::Put, 0) => 1,
                (EventKind::Put, _) => 0,
                // A history from elsewhere may have lost the version before to compaction.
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
