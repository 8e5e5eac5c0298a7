use std::sync::Arc;

use bytes::Bytes;
use xebec_store_core::{Event, EventKind, KeyRange, KeyValue, ReadView, Revision, RevisionEvents};

use crate::changed_keys::{Unchanged, skip_unchanged};
use crate::encoding::{self, Change, Malformed};
use crate::options::Column;
use crate::{DiskError, Keyspace, View};

/// Changes scanned by one [`Keyspace::events`] call, including those outside the requested range.
pub const CATCH_UP_SCAN_EVENTS_MAX: usize = 20_000;
/// Bytes after which the scan stops at the next revision boundary.
const CATCH_UP_SCAN_BYTES_MAX: usize = 16 << 20;

/// Events read from disk for an unsynced watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// All events in the range from the first requested revision through `through`.
    Events {
        /// The events in revision order; revisions without events are omitted.
        events: Vec<RevisionEvents>,
        /// The last revision covered: the requested one, or an earlier one if a limit was reached. Revisions are never
        /// split.
        through: Revision,
    },
    /// The first requested revision is compacted.
    Compacted {
        /// The lowest readable revision.
        compact_revision: Revision,
    },
}

impl Keyspace {
    /// Reads the events of `range` from revision `from` through `to`, inclusive, up to about `bytes_max`. Pass the
    /// result to [`WatchCursor::catch_up`](xebec_store_core::WatchCursor::catch_up).
    ///
    /// The previous version is omitted if it was compacted.
    ///
    /// # Errors
    /// On a read error.
    pub fn events(
        &self,
        from: Revision,
        to: Revision,
        range: &KeyRange,
        bytes_max: usize,
    ) -> Result<CatchUp, DiskError> {
        let view = self.view();
        let compact_revision = view.compacted_revision();
        if from < compact_revision {
            return Ok(CatchUp::Compacted { compact_revision });
        }

        let to = to.min(view.current_revision());
        let mut iterator = view.iterate(Column::ByRevision, Some(encoding::revision_key(to.next(), 0).to_vec()));
        let from = match skip_unchanged(&view, &mut iterator, from, to, range)? {
            Unchanged::Before(revision) => revision,
            Unchanged::Through(through) => return Ok(CatchUp::Events { events: Vec::new(), through }),
        };
        iterator.seek(encoding::revision_key(from, 0));

        let mut gathered = EventCollector { events: Vec::new(), open: Vec::new(), bytes: 0 };
        let mut at = from;
        let mut looked_at = 0;
        let mut looked_at_bytes = 0;
        while let Some((key, value)) = iterator.item() {
            let malformed = || view.database().malformed(Column::ByRevision);
            let (revision, sub) = encoding::parse_revision_key(key).map_err(|Malformed| malformed())?;
            if revision != at {
                gathered.close(at);
                let is_enough = looked_at >= CATCH_UP_SCAN_EVENTS_MAX || looked_at_bytes >= CATCH_UP_SCAN_BYTES_MAX;
                if gathered.bytes >= bytes_max || is_enough {
                    return Ok(CatchUp::Events { events: gathered.events, through: revision.previous() });
                }
                at = revision;
            }

            looked_at += 1;
            looked_at_bytes += value.len();
            let change = encoding::parse_change(value).map_err(|Malformed| malformed())?;
            if range.contains(change.key) {
                gathered.open_event(event(&view, revision, sub, &change)?);
            }
            iterator.next();
        }

        view.database().finished(&iterator)?;
        gathered.close(at);
        Ok(CatchUp::Events { events: gathered.events, through: to })
    }
}

struct EventCollector {
    events: Vec<RevisionEvents>,
    /// Events of the revision that is being read.
    open: Vec<Event>,
    bytes: usize,
}

impl EventCollector {
    fn open_event(&mut self, event: Option<Event>) {
        if let Some(event) = event {
            self.bytes += event.weight_bytes();
            self.open.push(event);
        }
    }

    fn close(&mut self, revision: Revision) {
        if !self.open.is_empty() {
            let events: Arc<[Event]> = std::mem::take(&mut self.open).into();
            self.events.push(RevisionEvents { revision, events });
        }
    }
}

/// `None` for a put at the compact revision that the same command undid. Compaction removes it, as in etcd, so it is
/// omitted even before its physical removal.
fn event(view: &View, revision: Revision, sub: u32, change: &Change<'_>) -> Result<Option<Event>, DiskError> {
    let malformed = |Malformed| view.database().malformed(Column::ByRevision);
    // etcd reads it at the previous revision, which may be compacted.
    let has_prev = change.prev_mod.0 != 0 && revision.previous() >= view.compacted_revision();
    let prev_kv = match has_prev {
        false => None,
        // The same command put the key, so look up the version before the command.
        true if change.prev_mod == revision => view.version_at(change.key, revision.previous())?,
        true => {
            let version = view.put_at(change.key, change.prev_mod, sub, |_, before| before.version())?;
            Some(version.ok_or_else(|| view.missing(change.key, change.prev_mod))?)
        }
    };

    let kv = match change.kind {
        EventKind::Put if revision == view.compacted_revision() => {
            let Some(kv) = view.version_at(change.key, revision)? else { return Ok(None) };
            kv
        }
        EventKind::Put => change.version().map_err(malformed)?,
        EventKind::Delete => {
            KeyValue { key: Bytes::copy_from_slice(change.key), mod_revision: revision, ..KeyValue::default() }
        }
    };

    Ok(Some(Event { kind: change.kind, kv, prev_kv }))
}
