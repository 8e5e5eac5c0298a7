//! Watchers that sleep through the revisions which do not touch their range.
//!
//! An API server has a watch stream for each of some sixty resources, and a write concerns one of them. Checking the others' ranges
//! here is far cheaper than waking their tasks to do it.
//!
//! A parked watcher's position advances with every check, so it falls behind the event log or a compaction no sooner than one that
//! is woken each time.

use std::collections::BTreeMap;

use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use xebec_store_core::{EventLog, KeyRange, Revision, WatchCursor};

/// At most one for each watch stream.
#[derive(Debug, Default)]
pub(super) struct ParkedWatchers(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last_id: u64,
    parked: BTreeMap<u64, Parked>,
}

#[derive(Debug)]
struct Parked {
    range: KeyRange,
    /// The watcher has no undelivered event up to this revision.
    synced: Revision,
    /// Dropped to wake the watcher.
    waker: Option<oneshot::Sender<()>>,
}

impl Parked {
    /// Gives up the waker if there may be events.
    fn check(&mut self, events: &EventLog) -> Option<oneshot::Sender<()>> {
        let current = events.current_revision();
        if events.has_changed(&self.range, self.synced, current) != Some(false) {
            return self.waker.take();
        }
        self.synced = self.synced.max(current);
        None
    }
}

/// Ends a watcher's entry, also if its wait is cancelled, and hands its position back.
struct Unpark<'a> {
    watchers: &'a ParkedWatchers,
    id: u64,
    cursor: &'a mut WatchCursor,
}

impl Drop for Unpark<'_> {
    fn drop(&mut self) {
        if let Some(parked) = self.watchers.0.lock().parked.remove(&self.id)
            && parked.synced >= self.cursor.next_revision()
        {
            self.cursor.pass(parked.synced);
        }
    }
}

impl ParkedWatchers {
    /// Waits until `cursor` may have something to deliver, and advances it over the revisions before.
    pub async fn wait(&self, cursor: &mut WatchCursor, events: &RwLock<EventLog>) {
        let (waker, woken) = oneshot::channel();
        let mut parked = Parked {
            range: cursor.spec().range.clone(),
            synced: cursor.next_revision().previous(),
            waker: Some(waker),
        };

        // Under the table's lock, so that either this check sees a revision, or that revision's check sees this watcher.
        let id = {
            let mut table = self.0.lock();
            drop(parked.check(&events.read()));
            table.last_id += 1;
            let id = table.last_id;
            table.parked.insert(id, parked);
            id
        };

        let _unpark = Unpark { watchers: self, id, cursor };
        woken.await.unwrap_or_default();
    }

    /// Wakes those whose range has new events. The log is locked for one watcher at a time, since applying entries waits for it.
    pub fn wake_concerned(&self, events: &RwLock<EventLog>) {
        let mut table = self.0.lock();
        let asleep = table.parked.values_mut().filter(|parked| parked.waker.is_some());
        let wakers: Vec<_> = asleep.filter_map(|parked| parked.check(&events.read())).collect();

        // In this order: a watcher that wakes needs the table.
        drop(table);
        drop(wakers);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use xebec_store_core::{Event, EventKind, EventLogOptions, KeyValue, WatchSpec};

    use super::*;

    /// A log that holds two revisions.
    fn short_log() -> RwLock<EventLog> {
        RwLock::new(EventLog::new(EventLogOptions { revisions_max: 2, ..EventLogOptions::default() }, Revision(1)))
    }

    fn cursor_of(key: &'static str) -> WatchCursor {
        let range = KeyRange::from_wire(key.into(), "".into());
        let spec = WatchSpec { range, start_revision: Revision(0), no_put: false, no_delete: false, prev_kv: false };
        WatchCursor::new(spec, Revision(1))
    }

    fn put(events: &RwLock<EventLog>, key: &'static str) {
        let event =
            Event { kind: EventKind::Put, kv: KeyValue { key: key.into(), ..KeyValue::default() }, prev_kv: None };
        let revision = events.read().current_revision().next();
        events.write().append_events(revision, vec![event]);
    }

    #[test]
    fn a_watcher_sleeps_through_more_than_the_log_holds_and_wakes_at_its_own_event() {
        let events = short_log();
        let watchers = ParkedWatchers::default();
        let mut cursor = cursor_of("own");

        let mut wait = Box::pin(watchers.wait(&mut cursor, &events));
        for key in ["a", "b", "c", "d", "own"] {
            assert!(wait.as_mut().now_or_never().is_none());
            put(&events, key);
            watchers.wake_concerned(&events);
        }

        assert!(wait.now_or_never().is_some());
        assert_eq!(cursor.next_revision(), events.read().current_revision());
        assert!(watchers.0.lock().parked.is_empty());
    }

    #[test]
    fn a_watcher_does_not_sleep_through_revisions_that_left_the_log_unchecked() {
        let events = short_log();
        let mut cursor = cursor_of("own");
        for key in ["own", "a", "b"] {
            put(&events, key);
        }

        assert!(ParkedWatchers::default().wait(&mut cursor, &events).now_or_never().is_some());
        assert_eq!(cursor.next_revision(), Revision(2));
    }
}
