//! A watch that runs only while it has subscribers. The first one starts it, all share its cache, and it ends with the last. So a
//! node whose pods need no objects of a kind sends no request for them, and many pods take one stream.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_client::{
    Cache,
    cache::{CacheBuilder, Cached},
};

pub(super) struct SharedWatch<K>(Mutex<Weak<Running<K>>>);

struct Running<K> {
    cache: Cache<K>,
    changes: watch::Receiver<()>,
    _stop: DropGuard,
}

pub(super) struct Subscription<K> {
    running: Arc<Running<K>>,
    changes: watch::Receiver<()>,
}

impl<K> Default for SharedWatch<K> {
    fn default() -> Self {
        Self(Mutex::new(Weak::new()))
    }
}

impl<K: Cached> SharedWatch<K> {
    /// `builder` is used only if the watch is not running.
    pub(super) fn subscribe(&self, builder: CacheBuilder<K>) -> Subscription<K> {
        let mut current = self.0.lock();
        let running = current.upgrade().unwrap_or_else(|| {
            let stop = CancellationToken::new();
            let cache = builder.start(stop.clone());
            let (sender, changes) = watch::channel(());
            cache.on_change(move |_| {
                sender.send_replace(());
            });
            Arc::new(Running { cache, changes, _stop: stop.drop_guard() })
        });

        *current = Arc::downgrade(&running);
        Subscription { changes: running.changes.clone(), running }
    }
}

impl<K: Cached> Subscription<K> {
    pub(super) fn cache(&self) -> &Cache<K> {
        &self.running.cache
    }

    /// All objects. [`Self::changed`] then waits for a later change.
    pub(super) fn list(&mut self) -> Vec<Arc<K>> {
        self.changes.mark_unchanged();
        self.running.cache.list()
    }

    pub(super) async fn changed(&mut self) {
        self.changes.changed().await.expect("the cache holds the sender");
    }
}
