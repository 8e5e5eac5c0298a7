//! A cache that is kept on disk, so that an agent serves its pods' network after a restart with no master reachable.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, cache::Cached};

use crate::network_checkpoint::Checkpoint;

/// Bounds of the pause between two writes.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause as a multiple of the last write's duration, so that a large cluster's churn takes little of a node's time.
const PAUSE_FACTOR: u32 = 20;

#[derive(Clone)]
pub(super) struct SavedCache<K> {
    /// The checkpoint's objects until `live` is synced, and then those. Without a checkpoint it is `live` itself.
    pub(super) cache: Cache<K>,
    live: Cache<K>,
    is_restored: bool,
    is_current: watch::Sender<bool>,
    checkpoint: Checkpoint,
    /// Removes the fields that the network does not read; their changes cause no write.
    strip: fn(&mut K),
}

impl<K: Cached + Serialize + PartialEq> SavedCache<K> {
    pub(super) fn open(live: Cache<K>, checkpoint: Checkpoint, strip: fn(&mut K)) -> Self {
        let saved: Option<Vec<K>> = checkpoint.load();
        let is_restored = saved.is_some();
        let cache = saved.map_or_else(|| live.clone(), Cache::fixed);
        Self { cache, live, is_restored, is_current: watch::Sender::new(false), checkpoint, strip }
    }

    /// Why the masters' changes do not arrive now.
    pub(super) fn failure(&self) -> Option<String> {
        self.live.last_failure().get()
    }

    /// Waits until the cache has the masters' objects.
    pub(super) async fn current(&self) {
        self.is_current.subscribe().wait_for(|is_current| *is_current).await.ok();
    }

    /// Follows the live cache and saves its changes, a last time at `stop`.
    pub(super) async fn run(self, stop: CancellationToken) {
        if stop.run_until_cancelled(self.live.synced()).await.is_none() {
            return;
        }
        let changed = self.follow();
        self.is_current.send_replace(true);

        let saving = async {
            loop {
                let started = Instant::now();
                if self.save().await {
                    tokio::time::sleep((started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
                    changed.notified().await;
                } else {
                    tokio::time::sleep(PAUSE_MAX).await;
                }
            }
        };
        stop.run_until_cancelled(saving).await;
        self.save().await;
    }

    /// Returns what is notified of each change that must be saved.
    fn follow(&self) -> Arc<Notify> {
        let changed = Arc::new(Notify::new());
        let wake = changed.clone();
        let copy = self.is_restored.then(|| self.cache.clone());
        let unconfirmed: BTreeSet<_> = copy.iter().flat_map(Cache::keys).collect();
        let unconfirmed = Arc::new(Mutex::new(unconfirmed));
        let pending = unconfirmed.clone();
        let strip = self.strip;
        self.live.on_change(move |change| {
            pending.lock().remove(&change.key);
            let new = change.new.as_deref().map(|object| stripped(object, strip));
            if new == change.old.as_deref().map(|object| stripped(object, strip)) {
                return;
            }

            match (&copy, new) {
                (Some(copy), Some(object)) => copy.apply(object),
                (Some(copy), None) => copy.remove(&change.key),
                (None, _) => {}
            }
            wake.notify_one();
        });

        // The handler has now seen every live object. The lock keeps it from adding one that is being removed here.
        let mut deleted = unconfirmed.lock();
        while let Some(key) = deleted.pop_first() {
            self.cache.remove(&key);
        }
        changed
    }

    async fn save(&self) -> bool {
        let objects: Vec<K> = self.cache.list().iter().map(|object| stripped(&**object, self.strip)).collect();
        self.checkpoint.save(&objects).await
    }
}

fn stripped<K: Cached>(object: &K, strip: fn(&mut K)) -> K {
    let mut object = object.clone();
    object.meta_mut().resource_version = None;
    object.meta_mut().owner_references = None;
    strip(&mut object);
    object
}

pub(super) fn strip_service(service: &mut Service) {
    if let Some(annotations) = &mut service.metadata.annotations {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    }
}

pub(super) fn strip_slice(slice: &mut EndpointSlice) {
    slice.metadata.annotations = None;
    for endpoint in &mut slice.endpoints {
        endpoint.target_ref = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> Service {
        serde_json::from_value(serde_json::json!({"metadata": {"namespace": "a", "name": name}})).unwrap()
    }

    fn open(dir: &tempfile::TempDir, live: &[&str]) -> SavedCache<Service> {
        let live = Cache::fixed(live.iter().copied().map(service));
        SavedCache::open(live, Checkpoint::new(dir.path(), "services"), strip_service)
    }

    fn names(saved: &SavedCache<Service>) -> Vec<String> {
        saved.cache.keys().into_iter().map(|key| key.name).collect()
    }

    #[tokio::test]
    async fn saved_objects_serve_until_those_of_the_masters_replace_them() {
        let dir = tempfile::tempdir().unwrap();
        assert!(open(&dir, &["deleted", "kept"]).save().await);

        let restarted = open(&dir, &["kept"]);
        assert_eq!(names(&restarted), ["deleted", "kept"]);

        restarted.follow();
        restarted.live.apply(service("new"));
        assert_eq!(names(&restarted), ["kept", "new"]);
    }

    #[tokio::test]
    async fn a_corrupt_checkpoint_is_not_taken_for_an_empty_cluster() {
        let dir = tempfile::tempdir().unwrap();
        assert!(open(&dir, &["old"]).save().await);
        std::fs::write(dir.path().join("network/services.json"), "[{").unwrap();
        assert_eq!(names(&open(&dir, &["live"])), ["live"]);
    }
}
