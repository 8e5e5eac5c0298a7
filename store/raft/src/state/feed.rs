//! Publishes applied events, revisions and indexes to watchers and readers.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use xebec_store_core::{EventLog, EventLogOptions, Revision, WatchCursor};

use super::parked_watchers::ParkedWatchers;

/// Up to this many watchers are woken directly. More are woken by a task: see [`Feed::fan_out`].
const INLINE_WAKEUPS_MAX: usize = 4;

/// The recent events, shared by all watchers, with the current revision and applied index.
#[derive(Debug)]
pub struct Feed {
    events: RwLock<EventLog>,
    /// The latest published revision.
    newest: AtomicI64,
    /// The revision that watchers were last notified of.
    revision: watch::Sender<Revision>,
    parked: ParkedWatchers,
    /// Wakes the fan-out task.
    news: Notify,
    applied: watch::Sender<u64>,
}

impl Feed {
    pub(crate) fn new(options: EventLogOptions, revision: Revision, applied: u64) -> Self {
        Self {
            events: RwLock::new(EventLog::new(options, revision)),
            newest: AtomicI64::new(revision.0),
            revision: watch::Sender::new(revision),
            parked: ParkedWatchers::default(),
            news: Notify::new(),
            applied: watch::Sender::new(applied),
        }
    }

    /// Runs `look` on the event log. Keep it short: it blocks the apply path.
    pub fn with_events<T>(&self, look: impl FnOnce(&EventLog) -> T) -> T {
        look(&self.events.read())
    }

    pub(crate) fn change_events(&self, change: impl FnOnce(&mut EventLog)) {
        change(&mut self.events.write());
    }

    /// Subscribes to the revision. A revision's events are in the log before it is published.
    #[must_use]
    pub fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Waits until a watcher may have events, and advances it over the revisions that it has none in. Cancel-safe.
    pub async fn wait_for_events(&self, cursor: &mut WatchCursor) {
        self.parked.wait(cursor, &self.events).await;
    }

    /// The fan-out task. It runs on the watchers' runtime, so that Raft's thread wakes one task there instead of all.
    pub(crate) async fn fan_out(&self) {
        loop {
            self.news.notified().await;
            self.notify_watchers();
        }
    }

    fn notify_watchers(&self) {
        self.parked.wake_concerned(&self.events);
        self.revision.send_if_modified(|told| {
            // Read under the lock, so that an older revision cannot overwrite a newer one.
            let newest = Revision(self.newest.load(Ordering::Acquire));
            std::mem::replace(told, newest) != newest
        });
    }

    /// Subscribes to the applied index.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(crate) fn publish(&self, revision: Revision, applied: u64) {
        if self.newest.swap(revision.0, Ordering::AcqRel) != revision.0 {
            // Parked streams keep their receivers, so they count too.
            if self.revision.receiver_count() <= INLINE_WAKEUPS_MAX {
                self.notify_watchers();
            } else {
                self.news.notify_one();
            }
        }
        self.applied.send_replace(applied);
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future::join_all};

    use super::*;

    #[tokio::test]
    async fn few_watchers_are_woken_directly_and_many_by_the_fan_out_task() {
        let feed = Feed::new(EventLogOptions::default(), Revision(1), 0);
        let mut few = [feed.revisions(), feed.revisions()];
        feed.publish(Revision(2), 1);
        assert!(few.iter_mut().all(|revisions| *revisions.borrow_and_update() == Revision(2)));
        let mut many: Vec<_> = (0..=INLINE_WAKEUPS_MAX).map(|_| feed.revisions()).collect();
        feed.publish(Revision(3), 2);
        feed.publish(Revision(4), 3);
        assert!(join_all(many.iter_mut().map(watch::Receiver::changed)).now_or_never().is_none());
        assert!(feed.fan_out().now_or_never().is_none(), "it goes on");
        assert!(many.iter_mut().all(|revisions| *revisions.borrow_and_update() == Revision(4)));
        // An unchanged revision notifies no watcher.
        feed.publish(Revision(4), 4);
        assert!(feed.fan_out().now_or_never().is_none());
        assert!(many.iter().all(|revisions| !revisions.has_changed().unwrap()));
    }
}
