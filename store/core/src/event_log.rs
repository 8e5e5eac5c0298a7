use std::collections::VecDeque;
use std::sync::Arc;

use crate::{Applied, Event, EventKind, KeyRange, Revision};

/// The events of one revision, in order of sub-revision. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// Their revision.
    pub revision: Revision,
    /// The events.
    pub events: Arc<[Event]>,
}

impl RevisionEvents {
    /// The approximate size of these events in memory.
    pub fn weight_bytes(&self) -> usize {
        self.events.iter().map(Event::weight_bytes).sum()
    }
}

/// The size limits of an [`EventLog`].
#[derive(Clone, Copy, Debug)]
pub struct EventLogOptions {
    /// Bytes of events; the newest revision is kept even if it alone is larger.
    pub bytes_max: usize,
    /// Revisions.
    pub revisions_max: usize,
}

impl Default for EventLogOptions {
    fn default() -> Self {
        EventLogOptions { bytes_max: 16 * 1024 * 1024, revisions_max: 8 * 1024 }
    }
}

/// The most recent events, shared by all watchers. Older events are read from disk.
///
/// Invariant: the log holds every revision from [`first_revision`](EventLog::first_revision) to
/// [`current_revision`](EventLog::current_revision) without a gap, so a cursor that finds its next revision here has
/// missed nothing.
#[derive(Debug)]
pub struct EventLog {
    options: EventLogOptions,
    current: Revision,
    revisions: VecDeque<RevisionEvents>,
    bytes: usize,
    totals: EventTotals,
}

/// Event counts since startup, for etcd's `mvcc` metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventTotals {
    /// Keys put.
    pub puts: u64,
    /// Keys deleted.
    pub deletes: u64,
    /// Revisions with more than one event.
    pub txns: u64,
}

impl EventLog {
    /// An empty log of a store that is at revision `current`.
    pub fn new(options: EventLogOptions, current: Revision) -> EventLog {
        EventLog { options, current, revisions: VecDeque::new(), bytes: 0, totals: EventTotals::default() }
    }

    /// Moves an applied command's events into the log. Call it after the commit, in order.
    pub fn append(&mut self, applied: &mut Applied) {
        if !applied.events.is_empty() {
            self.append_events(applied.revision, std::mem::take(&mut applied.events));
        }
    }

    /// Appends the events of one revision.
    pub fn append_events(&mut self, revision: Revision, events: impl Into<Arc<[Event]>>) {
        let entry = RevisionEvents { revision, events: events.into() };
        if revision <= self.current {
            debug_assert!(false, "revision {revision} was appended already, current is {}", self.current);
            return;
        }

        if revision != self.current.next() {
            // A gap: the buffered events are not contiguous with the new ones. Cursors catch up from disk.
            self.reset(revision.previous());
        }
        self.current = revision;

        let deletes = entry.events.iter().filter(|event| event.kind == EventKind::Delete).count() as u64;
        self.totals.deletes += deletes;
        self.totals.puts += entry.events.len() as u64 - deletes;
        self.totals.txns += u64::from(entry.events.len() > 1);

        self.bytes += entry.weight_bytes();
        self.revisions.push_back(entry);
        while self.revisions.len() > 1
            && (self.bytes > self.options.bytes_max || self.revisions.len() > self.options.revisions_max)
        {
            self.evict_oldest();
        }
    }

    /// Clears the log and continues at `current`, after a snapshot was installed.
    pub fn reset(&mut self, current: Revision) {
        self.revisions.clear();
        self.bytes = 0;
        self.current = current;
    }

    /// The newest revision.
    pub fn current_revision(&self) -> Revision {
        self.current
    }

    /// The oldest revision whose events are here; the one after the newest if the log is empty.
    pub fn first_revision(&self) -> Revision {
        self.revisions.front().map_or(self.current.next(), |entry| entry.revision)
    }

    /// Bytes held.
    pub fn weight_bytes(&self) -> usize {
        self.bytes
    }

    /// What was appended since the start.
    pub fn totals(&self) -> EventTotals {
        self.totals
    }

    /// Whether anything in `range` has changed after `after` through `through`; `None` if not all of these revisions are here.
    pub fn has_changed(&self, range: &KeyRange, after: Revision, through: Revision) -> Option<bool> {
        if after.next() < self.first_revision() || through > self.current {
            return None;
        }
        let mut entries = self.iter_from(after.next()).take_while(|entry| entry.revision <= through);
        Some(entries.any(|entry| entry.events.iter().any(|event| range.contains(&event.kv.key))))
    }

    /// The events from `from` on, if `from` is here.
    pub(crate) fn iter_from(&self, from: Revision) -> impl Iterator<Item = &RevisionEvents> {
        let skipped = usize::try_from(from.0 - self.first_revision().0).unwrap_or(0);
        self.revisions.range(skipped.min(self.revisions.len())..)
    }

    fn evict_oldest(&mut self) {
        if let Some(entry) = self.revisions.pop_front() {
            self.bytes -= entry.weight_bytes();
        }
    }
}
