//! What has been applied, for those who wait for it.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use xebec_store_core::{EventLog, EventLogOptions, Revision};

/// Watchers that whoever publishes wakes up itself. For more, it wakes the task that does, see [`Feed::fan_out`].
const INLINE_WAKEUPS_MAX: usize = 4;

/// The newest events, shared by all watchers, and how far this member has come.
#[derive(Debug)]
pub struct Feed {
    events: RwLock<EventLog>,
    /// As it was published last.
    newest: AtomicI64,
    /// As watchers were told.
    revision: watch::Sender<Revision>,
    /// There is more to tell them.
    news: Notify,
    applied: watch::Sender<u64>,
}

impl Feed {
    pub(crate) fn new(options: EventLogOptions, revision: Revision, applied: u64) -> Self {
        Self {
            events: RwLock::new(EventLog::new(options, revision)),
            newest: AtomicI64::new(revision.0),
            revision: watch::Sender::new(revision),
            news: Notify::new(),
            applied: watch::Sender::new(applied),
        }
    }

    /// Looks at the event log. Keep it short: the apply path waits.
    pub fn with_events<T>(&self, look: impl FnOnce(&EventLog) -> T) -> T {
        look(&self.events.read())
    }

    pub(crate) fn change_events(&self, change: impl FnOnce(&mut EventLog)) {
        change(&mut self.events.write());
    }

    /// Follows the keyspace's revision; the events are in the log when it changes.
    #[must_use]
    pub fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Tells many watchers what is new, for as long as it is awaited: on the runtime where they live, so that Raft's thread has one task to
    /// wake up there, and not all of them.
    pub(crate) async fn fan_out(&self) {
        loop {
            self.news.notified().await;
            self.notify_watchers();
        }
    }

    fn notify_watchers(&self) {
        self.revision.send_if_modified(|told| {
            // Read here, so that who was published later is not overtaken.
            let newest = Revision(self.newest.load(Ordering::Acquire));
            std::mem::replace(told, newest) != newest
        });
    }

    /// Follows the index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(crate) fn publish(&self, revision: Revision, applied: u64) {
        if self.newest.swap(revision.0, Ordering::AcqRel) != revision.0 {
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
    async fn few_watchers_are_told_at_once_and_many_by_a_task_of_their_own() {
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
        // What was told already is no news.
        feed.publish(Revision(4), 4);
        assert!(feed.fan_out().now_or_never().is_none());
        assert!(many.iter().all(|revisions| !revisions.has_changed().unwrap()));
    }
}
