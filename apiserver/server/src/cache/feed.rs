//! Filling a cache from the store and following its changes.

use super::recent_json::RECENT_JSON;
use super::{Cache, Event, PROGRESS_INTERVAL, Snapshot, projection};
use crate::store::{Store, StoreError, StoreEvent, StoreWatch, WatchItem, prefix_end};
use crate::ticks::until_tick;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use xebec_failpoints::{Failpoint, is_enabled};

/// Objects read at once while filling.
const PAGE_KEYS: i64 = 500;
/// A cache starts this many revisions in the past, so that watchers which come from another API server can resume.
pub(super) const HISTORY_REVISIONS: i64 = 1000;
/// It starts in the present if its own changes since then are larger. Its readers would wait for a replay that its window drops.
pub(super) const HISTORY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Pause before reading again a collection in which an object cannot be decrypted.
const DECRYPT_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The tick on which a quiet watch is sent a progress request, in time for its clients' bookmarks. All caches share it, so the
/// store is woken once.
const QUIET_MAX: Duration = Duration::from_secs(30);
/// The same once requests have failed over from the watch's member, which may have stalled. It divides [`QUIET_MAX`].
const QUIET_MAX_AFTER_FAILOVER: Duration = Duration::from_secs(10);

/// Why a watch is over.
pub(super) enum Ended {
    Compacted,
    Broken(StoreError),
}

/// Feeds `cache` for ever.
pub(super) async fn feed(cache: Arc<Cache>, store: Arc<Store>) {
    let mut history = HISTORY_REVISIONS;
    loop {
        match fill(&cache, &store, history).await {
            Ok(()) => {
                *cache.decryption_error.lock() = None;
                *cache.fill_failure.lock() = None;
            }
            Err(StoreError::Encryption(error)) => {
                tracing::error!(prefix = cache.source.prefix, error, "failed to fill the watch cache");
                *cache.decryption_error.lock() = Some(error);
                tokio::time::sleep(DECRYPT_RETRY_PAUSE).await;
                continue;
            }
            Err(error) => {
                tracing::warn!(prefix = cache.source.prefix, %error, "failed to fill the watch cache; retrying");
                cache.record_fill_error(error.to_string());
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
        }
        loop {
            match follow(&cache, &store).await {
                Ended::Compacted => break,
                // The change may be a past one, under a key that was retired since: only the present has to be readable.
                Ended::Broken(StoreError::Encryption(error)) => {
                    tracing::warn!(prefix = cache.source.prefix, error, "failed to decrypt a watch event");
                    invalidate(&cache);
                    history = 0;
                    tokio::time::sleep(RETRY_PAUSE).await;
                    break;
                }
                Ended::Broken(error) => {
                    tracing::debug!(prefix = cache.source.prefix, %error, "watch cache's store watch ended; resuming");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    if was_restored(&cache, &store).await {
                        break;
                    }
                }
            }
        }
        tracing::info!(
            prefix = cache.source.prefix,
            "store history was compacted or restored; refilling the watch cache"
        );
    }
}

/// Whether the store's revision is behind the cache's, which means that it was restored from a snapshot and will reuse
/// revisions for other changes.
async fn was_restored(cache: &Cache, store: &Store) -> bool {
    let seen = cache.state.lock().revision;
    let now = tokio::time::timeout(store.timeouts.silence(), store.current_revision()).await;
    matches!(now, Ok(Ok(now)) if now < seen)
}

/// Ends the cache's watches and marks it as not filled, so that reads go to the store.
fn invalidate(cache: &Cache) {
    let mut state = cache.state.lock();
    let snapshot = state.snapshot.clone();
    let revision = state.revision;
    state.reset(snapshot, revision);
    drop(state);
    cache.revision.send_replace(0);
}

pub(super) async fn fill(cache: &Cache, store: &Store, history: i64) -> Result<(), StoreError> {
    let now = store.current_revision().await?;
    let exact = store.has_exact_progress().await?;
    cache.exact.store(exact, Ordering::Release);

    let usual = (now - history).max(1);
    let wanted = cache.wanted_start.lock().take().filter(|wanted| *wanted < usual);
    let mut past = now;
    for start in wanted.into_iter().chain([usual]) {
        // Without reliable progress notifications the end of the replay could not be detected.
        if exact && start < now && is_quick_to_replay(cache, store, start).await {
            past = start;
            break;
        }
    }

    let (snapshot, revision) = match read_all(cache, store, past).await {
        Err(StoreError::Compacted | StoreError::Encryption(_)) => read_all(cache, store, now).await?,
        other => other?,
    };
    cache.state.lock().reset(snapshot, revision);
    cache.paged.lock().clear();
    // The revision is announced only when the watch has caught up, since readers want the present.
    cache.revision.send_replace(if revision == now { revision } else { 0 });
    Ok(())
}

/// Whether the store has the changes since `past`, within [`HISTORY_BYTES_MAX`] and the time of one attempt.
async fn is_quick_to_replay(cache: &Cache, store: &Store, past: i64) -> bool {
    let replay = async {
        let Ok(mut watch) = store.watch(&cache.source.prefix, past).await else { return false };

        let mut bytes = 0;
        while bytes <= HISTORY_BYTES_MAX {
            // Again and again, since etcd ignores it while the watch is behind.
            watch.request_progress();
            match tokio::time::timeout(PROGRESS_INTERVAL, watch.next()).await {
                Ok(Ok(WatchItem::Progress(_))) => return true,
                Ok(Ok(WatchItem::Events(events))) => {
                    bytes += events.iter().map(|event| event.kv.value.len()).sum::<usize>();
                }
                Ok(Ok(WatchItem::Compacted) | Err(_)) => return false,
                Err(_) => {}
            }
        }
        false
    };
    tokio::time::timeout(store.timeouts.attempt(), replay).await.unwrap_or(false)
}

async fn read_all(cache: &Cache, store: &Store, revision: i64) -> Result<(Snapshot, i64), StoreError> {
    let mut snapshot = Snapshot::default();
    let end = prefix_end(cache.source.prefix.as_bytes());
    let mut start = cache.source.prefix.as_bytes().to_vec();
    loop {
        let page = store.list(&start, &end, PAGE_KEYS, revision).await?;
        for kv in &page.kvs {
            let Some(key) = key_of(cache, &kv.key) else { continue };

            // A cache that is filled again must not hold its collection twice.
            let unchanged = cache.get(&key).filter(|entry| entry.is_of(kv));
            if let Some(entry) = unchanged.or_else(|| decode(cache, &key, &kv.value, kv.mod_revision)) {
                snapshot.insert(key, entry);
            }
        }
        match page.kvs.last() {
            Some(last) if page.more => {
                start = last.key.to_vec();
                start.push(0);
            }
            _ => return Ok((snapshot, revision)),
        }
    }
}

pub(super) async fn follow(cache: &Cache, store: &Store) -> Ended {
    // Starts at a revision that exists: a watch from a future one sends no progress notifications, and on an idle store would
    // look stalled.
    let start = cache.state.lock().revision;
    let mut watch = match store.watch(&cache.source.prefix, start).await {
        Ok(watch) => watch,
        Err(error) => return Ended::Broken(error),
    };
    if cache.is_exact() {
        watch.request_progress();
    }
    let ended = pump(cache, &mut watch, store).await;
    if matches!(ended, Ended::Broken(StoreError::Unavailable(_))) {
        store.watch_failed(&watch);
    }
    ended
}

/// A watch that does not respond to a progress request within the tolerated silence counts as broken.
async fn pump(cache: &Cache, watch: &mut StoreWatch, store: &Store) -> Ended {
    let timeouts = &store.timeouts;
    let mut is_asked = cache.is_exact();
    let mut due = Instant::now() + if is_asked { timeouts.silence() } else { QUIET_MAX };
    let mut quiet_until = due;

    loop {
        tokio::select! {
            // After a stall of this process, a response that has arrived counts before the timer.
            biased;
            item = watch.next() => {
                is_asked = false;
                due = Instant::now() + until_tick(QUIET_MAX_AFTER_FAILOVER);
                quiet_until = Instant::now() + until_tick(QUIET_MAX);
                match item {
                    Ok(WatchItem::Events(events)) => apply(cache, events).await,
                    Ok(WatchItem::Progress(revision)) => advance(cache, revision),
                    Ok(WatchItem::Compacted) => return Ended::Compacted,
                    Err(error) => return Ended::Broken(error),
                }
                continue;
            }
            () = cache.progress_wanted.notified() => {}
            () = tokio::time::sleep_until(due) => {
                if is_asked {
                    return Ended::Broken(StoreError::Unavailable("no response to a watch progress request".into()));
                }
                if !cache.is_exact() {
                    // A response would be unreliable; the store's periodic progress notifications have to do.
                    due = Instant::now() + QUIET_MAX;
                    continue;
                }
                if Instant::now() < quiet_until && !store.has_failed_over_from(watch) {
                    due = quiet_until.min(due + QUIET_MAX_AFTER_FAILOVER);
                    continue;
                }
            }
        }
        watch.request_progress();
        if !is_asked {
            (is_asked, due) = (true, Instant::now() + timeouts.silence());
        }
    }
}

async fn apply(cache: &Cache, events: Vec<StoreEvent>) {
    let Some(last) = events.last().map(|event| event.kv.mod_revision) else { return };
    // A resumed watch may repeat what is known already.
    let known = cache.state.lock().revision;

    // Decoded before the lock is taken, so that readers do not wait for it.
    let mut changes = Vec::with_capacity(events.len());
    for event in events.into_iter().filter(|event| event.kv.mod_revision > known && !is_lost(cache, event)) {
        let Some(key) = key_of(cache, &event.kv.key) else { continue };
        let revision = event.kv.mod_revision;
        let current = if event.deleted { None } else { decode(cache, &key, &event.kv.value, revision) };
        if event.deleted || current.is_some() {
            changes.push((revision, key, current));
        }
        tokio::task::coop::consume_budget().await;
    }

    let mut state = cache.state.lock();
    for (revision, key, current) in changes {
        // The map keeps its first key, which the event and the index then share.
        let (key, previous) = match state.snapshot.get_key_value(&key) {
            Some((key, previous)) => (Arc::clone(key), Some(Arc::clone(previous))),
            None => (key, None),
        };
        if cache.is_projection && projection::is_unchanged(previous.as_deref(), current.as_deref()) {
            continue;
        }
        if current.is_some() || previous.is_some() {
            state.push(Event::new(revision, key, current, previous));
        }
    }
    state.revision = state.revision.max(last);
    let revision = state.revision;
    drop(state);

    cache.expire_paged();
    cache.revision.send_replace(revision);
}

/// Failpoint: drops one in twenty ConfigMap updates. Only ConfigMaps, or the cluster under test might never come up: a node
/// whose Ready update is lost stays unready.
fn is_lost(cache: &Cache, event: &StoreEvent) -> bool {
    let is_change = !event.deleted && event.kv.create_revision < event.kv.mod_revision;
    is_enabled(Failpoint::DropCacheEvent)
        && is_change
        && event.kv.mod_revision % 20 == 7
        && cache.source.prefix.ends_with("/configmaps/")
}

fn advance(cache: &Cache, revision: i64) {
    let mut state = cache.state.lock();
    state.revision = state.revision.max(revision);
    state.trim();
    let revision = state.revision;
    drop(state);
    cache.expire_paged();
    RECENT_JSON.lock().trim(Instant::now());
    cache.revision.send_if_modified(|known| {
        let grows = revision > *known;
        *known = revision.max(*known);
        grows
    });
}

fn key_of(cache: &Cache, key: &[u8]) -> Option<Arc<str>> {
    std::str::from_utf8(key).ok()?.strip_prefix(cache.source.prefix.as_str()).map(Arc::from)
}

fn decode(cache: &Cache, key: &str, value: &Bytes, revision: i64) -> Option<Arc<super::Entry>> {
    match (cache.source.decode)(key, value, revision) {
        Ok(entry) => Some(Arc::new(entry)),
        Err(error) => {
            tracing::error!(prefix = cache.source.prefix, key, revision, error, "failed to decode a stored object");
            None
        }
    }
}
