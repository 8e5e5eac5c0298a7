//! Ordered range reads. The current revision needs only `current`; see [`history`](crate::history) for older ones.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use rocksdb::{DB, DBRawIteratorWithThreadMode};
use xebec_store_core::{KeyRange, KeyValue, Revision, Visit};

use crate::encoding::{self, CurrentValue, Malformed, Numbers};
use crate::history::HistoryScan;
use crate::options::Column;
use crate::{DiskError, View};

/// The first and the largest size of the buffers that a scan copies keys and values into. One allocation serves many of
/// them and lives as long as any of them does.
const COPY_BLOCK_BYTES_FIRST: usize = 4 * 1024;
const COPY_BLOCK_BYTES_MAX: usize = 64 * 1024;

/// The first and the largest batch of value lookups in a list, so that a caller that stops early has not waited for
/// many. RocksDB batches at most 32 (`MultiGetContext::MAX_BATCH_SIZE`), and every result pins a whole block in memory.
const LOOKUPS_AT_ONCE_FIRST: usize = 4;
const LOOKUPS_AT_ONCE_MAX: usize = 32;
/// Limits on one lookup batch: bytes of values, and versions queued behind a pending lookup.
const AHEAD_BYTES_MAX: usize = 1024 * 1024;
const AHEAD_VERSIONS_MAX: usize = 256;

/// Copies small values out of RocksDB's blocks into a shared buffer.
struct Copies {
    block: BytesMut,
    block_bytes: usize,
}

impl Copies {
    fn new() -> Copies {
        Copies { block: BytesMut::new(), block_bytes: COPY_BLOCK_BYTES_FIRST }
    }

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.block.capacity() < bytes.len() {
            self.block = BytesMut::with_capacity(self.block_bytes.max(bytes.len()));
            self.block_bytes = (self.block_bytes * 2).min(COPY_BLOCK_BYTES_MAX);
        }
        self.block.extend_from_slice(bytes);
        self.block.split().freeze()
    }
}

pub(crate) fn scan(view: &View, range: &KeyRange, at: Revision, visit: &mut Visit<'_>) -> Result<(), DiskError> {
    if range.is_empty() {
        return Ok(());
    }

    let mut ahead = Ahead::new(view);
    if at >= view.state().revision {
        let mut live = LiveKeys::new(view, range)?;
        while let Some(listed) = live.listed()? {
            if ahead.hand_on(listed, visit)?.is_break() {
                return Ok(());
            }
            live.advance()?;
        }
    } else {
        let mut history = HistoryScan::new(view, range, at)?;
        while let Some(found) = history.find()? {
            if let Some(listed) = history.take(&found)?
                && ahead.hand_on(listed, visit)?.is_break()
            {
                return Ok(());
            }
        }
    }

    // Whether or not the visitor stopped, nothing is left.
    let (ControlFlow::Continue(()) | ControlFlow::Break(())) = ahead.complete(visit)?;
    Ok(())
}

/// A version found by a list.
pub(crate) struct Listed {
    version: KeyValue,
    value: Value,
}

/// The value of a [`Listed`].
enum Value {
    /// Stored inline with the version.
    AtHand,
    /// Already looked up.
    LookedUp,
    /// Must be looked up in `by_revision`.
    Elsewhere {
        /// The sub-revision.
        sub: u32,
        bytes: usize,
    },
}

impl Listed {
    /// A version that was looked up.
    pub(crate) fn looked_up(version: KeyValue) -> Listed {
        Listed { version, value: Value::LookedUp }
    }
}

/// A queue of listed versions, some of which still need their values. Those are looked up in sorted batches, so that
/// values written together are read together.
struct Ahead<'v> {
    view: &'v View,
    versions: Vec<KeyValue>,
    /// Each value's `by_revision` key, and its version's index in `versions`.
    lookups: Vec<([u8; 12], usize)>,
    /// The number of these versions that need or needed a lookup, and the number at which they are emitted.
    looks: usize,
    looks_max: usize,
    /// The total size of their values.
    bytes: usize,
}

impl<'v> Ahead<'v> {
    fn new(view: &'v View) -> Ahead<'v> {
        let looks_max = LOOKUPS_AT_ONCE_FIRST;
        Ahead { view, versions: Vec::new(), lookups: Vec::new(), looks: 0, looks_max, bytes: 0 }
    }

    /// Emits a version, now or after those that are waiting for their values.
    fn hand_on(&mut self, listed: Listed, visit: &mut Visit<'_>) -> Result<ControlFlow<()>, DiskError> {
        let Listed { version, value } = listed;
        let bytes = match value {
            Value::AtHand | Value::LookedUp if self.versions.is_empty() => return Ok(visit(version)),
            Value::AtHand | Value::LookedUp => version.value.len(),
            Value::Elsewhere { sub, bytes } => {
                self.lookups.push((encoding::revision_key(version.mod_revision, sub), self.versions.len()));
                bytes
            }
        };

        self.looks += usize::from(!matches!(value, Value::AtHand));
        self.bytes += bytes;
        self.versions.push(version);

        let is_full =
            self.looks >= self.looks_max || self.bytes >= AHEAD_BYTES_MAX || self.versions.len() >= AHEAD_VERSIONS_MAX;
        if !is_full {
            return Ok(ControlFlow::Continue(()));
        }

        self.looks_max = LOOKUPS_AT_ONCE_MAX.min(2 * self.looks_max);
        self.complete(visit)
    }

    /// Looks up the values and emits the versions.
    fn complete(&mut self, visit: &mut Visit<'_>) -> Result<ControlFlow<()>, DiskError> {
        self.lookups.sort_unstable();
        let found = self.view.read_sorted(Column::ByRevision, self.lookups.iter().map(|(entry, _)| entry))?;
        for ((_, place), found) in self.lookups.drain(..).zip(found) {
            let version = &mut self.versions[place];
            let change = found.as_deref().map(encoding::parse_change).transpose();
            let change = change.map_err(|Malformed| self.view.database().malformed(Column::ByRevision))?;
            let change = change.filter(|change| change.is_put_of(&version.key));
            let change = change.ok_or_else(|| self.view.missing(&version.key, version.mod_revision))?;
            version.value = Bytes::copy_from_slice(change.value());
        }
        (self.looks, self.bytes) = (0, 0);
        for version in self.versions.drain(..) {
            if visit(version).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Counts the keys of a range one by one, up to `count_max` or one more.
pub(crate) fn count(view: &View, range: &KeyRange, at: Revision, count_max: u64) -> Result<u64, DiskError> {
    if range.is_empty() {
        return Ok(0);
    }

    let mut count = 0;
    if at >= view.state().revision {
        let mut live = LiveKeys::new(view, range)?;
        while live.key().is_some() && count < count_max {
            count += 1;
            live.advance()?;
        }
        return Ok(count);
    }

    let mut history = HistoryScan::new(view, range, at)?;
    while count < count_max
        && let Some(found) = history.find()?
    {
        count += 1;
        history.advance(&found)?;
    }
    Ok(count)
}

/// Iterates over the live versions of a range.
pub(crate) struct LiveKeys<'v> {
    view: &'v View,
    iterator: DBRawIteratorWithThreadMode<'v, DB>,
    copies: Copies,
}

impl<'v> LiveKeys<'v> {
    pub(crate) fn new(view: &'v View, range: &KeyRange) -> Result<LiveKeys<'v>, DiskError> {
        let mut iterator = view.iterate(Column::Current, range.end().map(Vec::from));
        iterator.seek(range.start());
        view.database().finished(&iterator)?;
        Ok(LiveKeys { view, iterator, copies: Copies::new() })
    }

    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.iterator.key()
    }

    pub(crate) fn numbers(&self) -> Result<Option<Numbers>, DiskError> {
        let numbers = self.iterator.value().map(encoding::parse_numbers).transpose();
        numbers.map_err(|Malformed| self.view.database().malformed(Column::Current))
    }

    /// The version at the current position.
    pub(crate) fn listed(&mut self) -> Result<Option<Listed>, DiskError> {
        let malformed = |Malformed| self.view.database().malformed(Column::Current);
        let Some((key, found)) = self.iterator.item() else { return Ok(None) };
        let current = encoding::parse_current(found).map_err(malformed)?;
        let (at_hand, value) = match current.value {
            CurrentValue::AtHand(bytes) => (bytes, Value::AtHand),
            CurrentValue::ByRevision { sub, bytes, .. } => (&[][..], Value::Elsewhere { sub, bytes: bytes as usize }),
        };
        let key = self.copies.copy(key);
        let at_hand = self.copies.copy(at_hand);
        let version = encoding::parse_version(key, current.header, |_| at_hand).map_err(malformed)?;
        Ok(Some(Listed { version, value }))
    }

    pub(crate) fn advance(&mut self) -> Result<(), DiskError> {
        self.iterator.next();
        if self.iterator.valid() { Ok(()) } else { self.view.database().finished(&self.iterator) }
    }
}
