//! A watcher's place in the window of events.

use super::window::{Batch, CursorLost, SubscriptionId};
use super::{Cache, IndexKey};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The place of one watcher in the window.
pub struct Cursor {
    cache: Arc<Cache>,
    next: u64,
    changes: watch::Receiver<i64>,
    subscription: Option<SubscriptionId>,
}

impl Cursor {
    pub(super) fn new(cache: Arc<Cache>, next: u64, changes: watch::Receiver<i64>) -> Self {
        Self { cache, next, changes, subscription: None }
    }

    /// From here on, only events of objects that have `key` before or after their change wake it and are handed out.
    #[must_use]
    pub fn restricted(mut self, key: IndexKey) -> Self {
        let (id, changes) = self.cache.state.lock().subscribe(key, self.next);
        (self.subscription, self.changes) = (Some(id), changes);
        self
    }

    /// The next events; waits while there are none. Cancel safe.
    pub async fn next(&mut self) -> Result<Batch, CursorLost> {
        loop {
            self.changes.mark_unchanged();
            let batch = {
                let mut state = self.cache.state.lock();
                match self.subscription {
                    Some(id) => state.take_subscribed(id)?,
                    None => state.batch(self.next)?,
                }
            };
            if !batch.events.is_empty() {
                self.next += batch.events.len() as u64;
                return Ok(batch);
            }
            if self.changes.changed().await.is_err() {
                return Err(CursorLost { oldest: batch.revision });
            }
        }
    }

    /// Waits for any change, or for the cache to be read again. For controllers, which then take a new snapshot.
    pub async fn changed(&mut self) {
        if let Err(lost) = self.next().await {
            tracing::debug!(%lost, "a controller's watch fell behind");
        }
    }

    /// Cancelled when the cache gets no further event.
    pub fn ended(&self) -> CancellationToken {
        self.cache.ended.clone()
    }

    /// Everything up to this revision has been handed out, unless events wait.
    pub fn seen(&self) -> Option<i64> {
        let state = self.cache.state.lock();
        let is_current = self.subscription.map_or(self.next == state.end(), |id| state.is_drained(id));
        is_current.then_some(state.revision)
    }

    /// Whether it gets every event of the resource.
    pub fn is_unrestricted(&self) -> bool {
        self.subscription.is_none()
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        if let Some(id) = self.subscription {
            self.cache.state.lock().unsubscribe(id);
        }
    }
}
