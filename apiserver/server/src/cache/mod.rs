//! The watch cache: one per resource, fed by one watch of the store, started when first used.
//!
//! Readers take constant-time snapshots; watchers hold cursors into one shared, bounded window of events. A watcher that
//! falls behind the window is ended, never skipped over (kubernetes `apiserver/pkg/storage/cacher` has the same contract).

mod conversion;
mod cursor;
mod entry;
mod feed;
mod index;
mod packed;
mod projection;
mod recent_json;
mod window;

pub use conversion::ConversionSender;
pub use cursor::Cursor;
pub use entry::{Decode, Entry, Event};
pub use index::{IndexKey, NODE_NAME};
pub use window::CursorLost;

use crate::store::Store;
use imbl::OrdMap;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use window::Window;

/// Interval of progress requests while a reader waits.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// Time for which a cache that is about to end may catch up.
const LAST_EVENTS_WAIT: Duration = Duration::from_secs(3);

/// Time for which attempts to fill a cache must fail to count: longer than a restart of the store's members.
const FILL_FAILURES_MIN: Duration = Duration::from_secs(20);

/// Snapshots kept for the further pages of lists, and for how long. Other pages are read from the store.
const PAGED_SNAPSHOTS_MAX: usize = 8;
const PAGED_SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(30);

/// Keys (behind the resource's prefix) to entries, in key order.
pub type Snapshot = OrdMap<Arc<str>, Arc<Entry>>;

/// What one cache follows and how it reads it.
pub struct Source {
    /// Full prefix in the store, ending in a slash.
    pub prefix: String,
    /// Reads a stored value.
    pub decode: Decode,
}

/// The cache of one resource.
pub struct Cache {
    source: Source,
    state: Mutex<Window>,
    /// Snapshots that lists are being paged through, with their revisions; the oldest first.
    paged: Mutex<VecDeque<(Instant, i64, Snapshot)>>,
    revision: watch::Sender<i64>,
    progress_wanted: Notify,
    exact: AtomicBool,
    /// The earliest revision from which a watch wants to continue once it is filled.
    wanted_start: Mutex<Option<i64>>,
    /// Why the last attempt to fill it could not decrypt an object.
    decryption_error: Mutex<Option<String>>,
    /// Since when attempts to fill it have failed for another reason, and the last one's error.
    fill_failure: Mutex<Option<(Instant, String)>>,
    is_projection: bool,
    /// Cancelled when no further event will come.
    ended: CancellationToken,
}

impl Cache {
    fn new(source: Source) -> Self {
        let (revision, _) = watch::channel(0);
        Self {
            source,
            state: Mutex::new(Window::default()),
            paged: Mutex::default(),
            revision,
            progress_wanted: Notify::new(),
            exact: AtomicBool::new(false),
            wanted_start: Mutex::default(),
            decryption_error: Mutex::default(),
            fill_failure: Mutex::default(),
            is_projection: false,
            ended: CancellationToken::new(),
        }
    }

    /// Asks a cache that has only just been started to begin in time for a watch from `revision`.
    pub fn start_at_or_before(&self, revision: i64) {
        if !self.has_reached(1) {
            let mut wanted = self.wanted_start.lock();
            *wanted = Some(wanted.map_or(revision, |earlier| earlier.min(revision)));
        }
    }

    /// The objects and their revision; 0 until the cache is filled.
    pub fn snapshot(&self) -> (Snapshot, i64) {
        let state = self.state.lock();
        (state.snapshot.clone(), state.revision)
    }

    /// The object of a key.
    pub fn get(&self, key: &str) -> Option<Arc<Entry>> {
        self.state.lock().snapshot.get(key).cloned()
    }

    /// As [`Self::snapshot`], with the keys of the objects that may have all of `wanted`, if that leaves out most.
    pub fn candidates(&self, wanted: &[IndexKey]) -> (Snapshot, i64, Option<Vec<Arc<str>>>) {
        let state = self.state.lock();
        // Looking up a key costs several times as much as stepping over it.
        let keys = state.index.narrowest(wanted).filter(|(_, keys)| keys.len() <= state.snapshot.len() / 4);
        (state.snapshot.clone(), state.revision, keys.map(|(_, keys)| keys.iter().cloned().collect()))
    }

    /// The one of `wanted` that the fewest objects have.
    pub fn narrowest(&self, wanted: &[IndexKey]) -> Option<IndexKey> {
        self.state.lock().index.narrowest(wanted).map(|(key, _)| key)
    }

    /// Keeps a snapshot for the further pages of a list.
    pub fn keep_for_paging(&self, snapshot: &Snapshot, revision: i64) {
        let mut paged = self.paged.lock();
        if paged.iter().all(|(_, known, _)| *known != revision) {
            paged.push_back((Instant::now(), revision, snapshot.clone()));
            if paged.len() > PAGED_SNAPSHOTS_MAX {
                paged.pop_front();
            }
        }
    }

    /// The objects at `revision`, if they were kept for paging.
    pub fn snapshot_at(&self, revision: i64) -> Option<Snapshot> {
        self.expire_paged();
        self.paged.lock().iter().find(|(_, known, _)| *known == revision).map(|(_, _, snapshot)| snapshot.clone())
    }

    fn expire_paged(&self) {
        self.paged.lock().retain(|(since, ..)| since.elapsed() < PAGED_SNAPSHOT_AGE_MAX);
    }

    /// The objects and the sequence number of this state, unless that is `known`.
    pub fn changed_since(&self, known: Option<u64>) -> Option<(Snapshot, u64)> {
        let state = self.state.lock();
        let number = state.end();
        (known != Some(number)).then(|| (state.snapshot.clone(), number))
    }

    /// Drops all objects. If there are none, watchers first get the events that they have not read yet.
    fn end(&self) {
        self.ended.cancel();

        let mut state = self.state.lock();
        let revision = state.revision;
        if !state.snapshot.is_empty() {
            state.reset(Snapshot::default(), revision);
        }
        drop(state);
        self.revision.send_replace(revision);
    }

    /// Waits until everything up to `revision` is in the cache (1: until it is filled); `false` after `limit`.
    pub async fn wait(&self, revision: i64, limit: Duration) -> bool {
        if self.has_reached(revision) {
            return true;
        }

        let mut changes = self.revision.subscribe();
        let deadline = Instant::now() + limit;
        loop {
            if *changes.borrow_and_update() >= revision.max(1) {
                return true;
            }
            self.request_progress();
            let pause = (Instant::now() + PROGRESS_INTERVAL).min(deadline);
            match tokio::time::timeout_at(pause, changes.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return false,
                Err(_) if Instant::now() >= deadline => return *changes.borrow() >= revision.max(1),
                Err(_) => {}
            }
        }
    }

    /// Whether everything up to `revision` is in the cache (1: whether it is filled).
    pub fn has_reached(&self, revision: i64) -> bool {
        *self.revision.borrow() >= revision.max(1)
    }

    /// Whether the store's progress notifications are reliable, so that a reader can wait for any revision. Otherwise
    /// consistent reads go to the store.
    pub fn is_exact(&self) -> bool {
        self.exact.load(Ordering::Acquire)
    }

    /// Why it cannot be filled, if the cause is a stored object.
    pub fn decryption_error(&self) -> Option<String> {
        self.decryption_error.lock().clone()
    }

    /// Why it cannot be filled otherwise, if attempts keep failing.
    pub(crate) fn fill_error(&self) -> Option<String> {
        let failure = self.fill_failure.lock();
        failure.as_ref().filter(|(since, _)| since.elapsed() >= FILL_FAILURES_MIN).map(|(_, error)| error.clone())
    }

    /// Whether the last attempt to fill it has failed.
    pub(crate) fn has_failed_to_fill(&self) -> bool {
        self.decryption_error().is_some() || self.fill_failure.lock().is_some()
    }

    fn record_fill_error(&self, error: String) {
        let mut failure = self.fill_failure.lock();
        let since = failure.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        *failure = Some((since, error));
    }

    /// Sends a progress request; the response advances the cache's revision.
    pub fn request_progress(&self) {
        if self.is_exact() {
            self.progress_wanted.notify_one();
        }
    }

    /// A cursor behind `since`, if the window still knows everything after it.
    pub fn cursor(self: &Arc<Self>, since: i64) -> Result<Cursor, CursorLost> {
        let state = self.state.lock();
        Ok(Cursor::new(Arc::clone(self), state.position_after(since)?, state.pushed.subscribe()))
    }

    /// The objects now and a cursor that continues exactly there.
    pub fn snapshot_and_cursor(self: &Arc<Self>) -> (Snapshot, i64, Cursor) {
        let state = self.state.lock();
        let cursor = Cursor::new(Arc::clone(self), state.end(), state.pushed.subscribe());
        (state.snapshot.clone(), state.revision, cursor)
    }
}

/// All caches of an API server.
pub struct Caches {
    store: Arc<Store>,
    stop: CancellationToken,
    running: Mutex<HashMap<String, Running>>,
    projections: Mutex<HashMap<&'static str, Arc<Cache>>>,
}

/// A cache and the token that stops its feed.
struct Running {
    cache: Arc<Cache>,
    stop: CancellationToken,
}

impl Caches {
    /// No cache runs yet.
    pub fn new(store: Arc<Store>, stop: CancellationToken) -> Self {
        Self { store, stop, running: Mutex::new(HashMap::new()), projections: Mutex::default() }
    }

    /// The cache of a prefix, started if need be.
    pub fn cache(&self, prefix: &str, decode: impl FnOnce() -> Decode) -> Arc<Cache> {
        let mut running = self.running.lock();
        if let Some(running) = running.get(prefix) {
            return Arc::clone(&running.cache);
        }
        let cache = Arc::new(Cache::new(Source { prefix: prefix.to_owned(), decode: decode() }));
        let stop = self.stop.child_token();
        running.insert(prefix.to_owned(), Running { cache: Arc::clone(&cache), stop: stop.clone() });
        let fed = Arc::clone(&cache);
        let store = Arc::clone(&self.store);
        tokio::spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = feed::feed(fed, store) => {}
            }
        });
        cache
    }

    /// The cache of a prefix, if it runs.
    pub fn running(&self, prefix: &str) -> Option<Arc<Cache>> {
        self.running.lock().get(prefix).map(|running| Arc::clone(&running.cache))
    }

    /// Ends the cache of a prefix that nothing will be stored under any more, and its watches. It first waits for the deletions
    /// up to `revision`.
    pub async fn end(&self, prefix: &str, revision: i64) {
        if let Some(cache) = self.running(prefix).filter(|cache| !cache.snapshot().0.is_empty()) {
            cache.wait(revision, LAST_EVENTS_WAIT).await;
        }

        let ended = self.running.lock().remove(prefix);
        if let Some(Running { cache, stop }) = ended {
            stop.cancel();
            cache.end();
        }
    }

    /// The prefixes of the caches that cannot be filled.
    pub fn unfilled(&self) -> BTreeSet<String> {
        let running = self.running.lock();
        let is_unfilled = |cache: &Cache| cache.decryption_error().is_some() || cache.fill_error().is_some();
        running.iter().filter(|(_, running)| is_unfilled(&running.cache)).map(|(prefix, _)| prefix.clone()).collect()
    }

    /// Number of objects in each running cache, by prefix.
    pub fn sizes(&self) -> Vec<(String, usize)> {
        let running = self.running.lock();
        running.iter().map(|(prefix, running)| (prefix.clone(), running.cache.snapshot().0.len())).collect()
    }
}

#[cfg(test)]
mod tests;
