use crate::{Event, EventKind, EventLog, KeyRange, Revision, RevisionEvents};

/// A watcher's parameters (etcd `WatchCreateRequest`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchSpec {
    /// Which keys.
    pub range: KeyRange,
    /// The first revision to deliver; 0 or less is "from now on".
    pub start_revision: Revision,
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletions.
    pub no_delete: bool,
    /// Include the previous version in each event.
    pub prev_kv: bool,
}

/// One response's worth of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The response header's revision. All events up to it have been delivered with this response.
    pub revision: Revision,
    /// The events, in order; never empty.
    pub events: Vec<Event>,
}

/// What a watcher has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchStep {
    /// Send this, then poll again.
    Deliver(Delivery),
    /// The watcher is unsynced: read the events from `from` to `to` (inclusive) from disk, up to the batch limit, and
    /// pass them to [`WatchCursor::catch_up`].
    CatchUp {
        /// The first revision needed.
        from: Revision,
        /// The last revision that is not in memory.
        to: Revision,
    },
    /// Cancel the watch with this `compact_revision`: the history it needs was compacted.
    Compacted {
        /// The lowest readable revision.
        compact_revision: Revision,
    },
    /// Everything up to `revision` was delivered, which a progress notification may report. Wait for new events.
    Synced {
        /// The synced revision.
        revision: Revision,
    },
    /// The watch starts at a future revision: send nothing, not even progress. Wait for new events.
    Future,
}

/// One watcher's position in the event stream.
///
/// Invariant: every revision from the start on is processed exactly once, in order, whether from memory or from disk.
#[derive(Clone, Debug)]
pub struct WatchCursor {
    spec: WatchSpec,
    /// The first revision that may be delivered, and the least that progress may report.
    start: Revision,
    next: Revision,
    /// Not polled yet.
    is_new: bool,
}

impl WatchCursor {
    /// Starts a watch while the store is at revision `current`.
    pub fn new(spec: WatchSpec, current: Revision) -> WatchCursor {
        let asked = spec.start_revision;
        let (start, next) = if asked.0 <= 0 { (current, current.next()) } else { (asked, asked) };
        WatchCursor { spec, start, next, is_new: true }
    }

    /// The watcher's parameters.
    pub fn spec(&self) -> &WatchSpec {
        &self.spec
    }

    /// The next revision this watcher needs.
    pub fn next_revision(&self) -> Revision {
        self.next
    }

    /// Whether this watcher's next revision is `from` and it selects the same events as `spec`.
    pub fn is_next(&self, spec: &WatchSpec, from: Revision) -> bool {
        let filters = |spec: &WatchSpec| (spec.no_put, spec.no_delete, spec.prev_kv);
        // A new watcher may be rejected, which only `poll` decides.
        !self.is_new && self.next == from && filters(&self.spec) == filters(spec) && self.spec.range == spec.range
    }

    /// Advances past `through` after reusing another watcher's delivery; see [`WatchCursor::is_next`].
    pub fn pass(&mut self, through: Revision) {
        debug_assert!(through >= self.next, "a delivery advances the cursor");
        self.next = through.next();
    }

    /// Returns the next step. `compacted` is the store's lowest readable revision. A response holds about
    /// `response_bytes_max` bytes, more only if one revision is larger.
    ///
    /// A watch that starts below `compacted` is rejected, as in etcd. Once started, it receives events that are still
    /// in memory even if they were compacted since, as nothing is missing then.
    pub fn poll(&mut self, log: &EventLog, compacted: Revision, response_bytes_max: usize) -> WatchStep {
        self.poll_through(log.current_revision(), log, compacted, response_bytes_max)
    }

    /// Like [`WatchCursor::poll`], but ignores revisions after `through`, so that several watchers reach the same
    /// revision.
    pub fn poll_through(
        &mut self,
        through: Revision,
        log: &EventLog,
        compacted: Revision,
        response_bytes_max: usize,
    ) -> WatchStep {
        let current = log.current_revision().min(through);
        let is_new = std::mem::replace(&mut self.is_new, false);

        if is_new && self.next < compacted {
            return WatchStep::Compacted { compact_revision: compacted };
        }
        if self.next > current {
            return self.idle(current);
        }

        let mut first_in_memory = log.first_revision();
        if is_new && self.next == compacted {
            // Events at the compact revision come from disk: their previous versions are compacted, even if memory
            // still has them.
            first_in_memory = first_in_memory.max(compacted.next());
        }
        if self.next < first_in_memory {
            if self.next < compacted {
                return WatchStep::Compacted { compact_revision: compacted };
            }
            return WatchStep::CatchUp { from: self.next, to: first_in_memory.previous().min(current) };
        }

        let entries = log.iter_from(self.next).take_while(|entry| entry.revision <= current);
        match self.take(entries, response_bytes_max) {
            Some(delivery) => WatchStep::Deliver(delivery),
            None => self.idle(current),
        }
    }

    /// Consumes the events read from disk after [`WatchStep::CatchUp`]: all events of the watched range from the next
    /// revision through `through`, in order. Returns the first response; poll for the rest.
    pub fn catch_up<'e>(
        &mut self,
        events: impl IntoIterator<Item = &'e RevisionEvents>,
        through: Revision,
    ) -> Option<Delivery> {
        let mut kept = Vec::new();
        for entry in events {
            if entry.revision >= self.next && entry.revision <= through {
                kept.extend(entry.events.iter().filter_map(|event| self.kept(event)));
            }
        }
        self.next = self.next.max(through.next());
        self.deliver(kept)
    }

    fn idle(&self, current: Revision) -> WatchStep {
        // etcd reports no progress before the start revision (`watchableStore.progressIfSync`).
        if current < self.start { WatchStep::Future } else { WatchStep::Synced { revision: current } }
    }

    fn take<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e RevisionEvents>,
        response_bytes_max: usize,
    ) -> Option<Delivery> {
        let mut kept = Vec::new();
        let mut bytes = 0;

        for entry in entries {
            let before = kept.len();
            kept.extend(entry.events.iter().filter_map(|event| self.kept(event)));
            let added: usize = kept.iter().skip(before).map(Event::weight_bytes).sum();
            if before > 0 && added > 0 && bytes + added > response_bytes_max {
                kept.truncate(before);
                break;
            }

            bytes += added;
            self.next = entry.revision.next();
        }

        self.deliver(kept)
    }

    /// The event after this watcher's filters, if it passes them.
    fn kept(&self, event: &Event) -> Option<Event> {
        let filtered = match event.kind {
            EventKind::Put => self.spec.no_put,
            EventKind::Delete => self.spec.no_delete,
        };
        if filtered || !self.spec.range.contains(&event.kv.key) {
            return None;
        }
        let prev_kv = if self.spec.prev_kv { event.prev_kv.clone() } else { None };
        Some(Event { kind: event.kind, kv: event.kv.clone(), prev_kv })
    }

    fn deliver(&mut self, events: Vec<Event>) -> Option<Delivery> {
        (!events.is_empty()).then(|| Delivery { revision: self.next.previous(), events })
    }
}
