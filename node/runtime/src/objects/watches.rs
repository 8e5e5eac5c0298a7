//! One watch for each ConfigMap or Secret that a pod of this node uses; a node may read no others.

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::NamespaceResourceScope;
use kube::Api;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_client::{Cache, ObjectKey, cache::Cached};

use super::{
    ObjectError,
    api::{CONFIRM_TIMEOUT, REQUEST_TIMEOUT, bounded},
};
use crate::cluster_ca;

/// Watches of one kind. Those of both kinds fit into the streams of one connection. Further objects are read at each use.
const WATCHES_MAX: usize = 450;
/// Watches of one kind on the agent's own connection, for which a server or a proxy may allow only 100 streams.
const SHARED_WATCHES_MAX: usize = 24;
/// Time for a new watch's list, after which the object is read beside it.
const FIRST_LIST_WAIT_MAX: Duration = Duration::from_secs(1);

struct Reader {
    changes: watch::Sender<()>,
    /// Whether the cache has been as new as the API server since this pod arrived.
    trusts_cache: bool,
}

struct Watch<K> {
    cache: Cache<K>,
    /// By pod UID.
    readers: Arc<Mutex<HashMap<String, Reader>>>,
    _stop: DropGuard,
}

pub(super) struct Watches<K> {
    client: kube::Client,
    /// Has another connection, which is dialed when it is first used.
    overflow: kube::Client,
    by_key: Mutex<HashMap<ObjectKey, Arc<Watch<K>>>>,
}

impl<K: Cached<Scope = NamespaceResourceScope>> Watches<K> {
    pub(super) fn new(client: kube::Client, overflow: kube::Client) -> Self {
        Self { client, overflow, by_key: Mutex::default() }
    }

    /// The object, if it exists. A pod's first read goes to the API server, so that it sees every write that preceded the pod,
    /// however far the watch lags. Later reads need no master.
    pub(super) async fn get(
        &self,
        key: &ObjectKey,
        pod_uid: &str,
        changes: watch::Sender<()>,
    ) -> Result<Option<Arc<K>>, ObjectError> {
        let Some(watch) = self.register(key, pod_uid, changes) else {
            return self.fetch(key, REQUEST_TIMEOUT).await;
        };

        // For the pod that has started the watch, its list is that read. If the list fails, a GET tells why.
        let trusts_cache = watch.readers.lock().get(pod_uid).is_some_and(|reader| reader.trusts_cache);
        let is_synced = match trusts_cache {
            true => tokio::time::timeout(FIRST_LIST_WAIT_MAX, watch.cache.synced()).await.is_ok(),
            false => watch.cache.is_synced(),
        };
        if !is_synced {
            return self.fetch(key, REQUEST_TIMEOUT).await;
        }

        // Nearly every pod mounts the CA bundle, and its creator has not just written that.
        if key.name == cluster_ca::BUNDLE
            && let Some(bundle) = watch.cache.get(key)
        {
            return Ok(Some(bundle));
        }

        if !trusts_cache && let Ok(fetched) = self.fetch(key, CONFIRM_TIMEOUT).await {
            let version =
                |object: &Option<Arc<K>>| object.as_ref().map(|object| object.meta().resource_version.clone());
            if version(&fetched) != version(&watch.cache.get(key)) {
                return Ok(fetched);
            }
            watch.readers.lock().entry(pod_uid.to_owned()).and_modify(|reader| reader.trusts_cache = true);
        }
        Ok(watch.cache.get(key))
    }

    async fn fetch(&self, key: &ObjectKey, limit: Duration) -> Result<Option<Arc<K>>, ObjectError> {
        let what = format!("{} {key}", K::kind(&()).to_lowercase());
        let api = Api::<K>::namespaced(self.client.clone(), &key.namespace);
        Ok(bounded(&what, limit, api.get_opt(&key.name)).await?.map(Arc::new))
    }

    fn register(&self, key: &ObjectKey, pod_uid: &str, changes: watch::Sender<()>) -> Option<Arc<Watch<K>>> {
        let mut by_key = self.by_key.lock();
        let is_new = !by_key.contains_key(key);
        if is_new && by_key.len() >= WATCHES_MAX {
            return None;
        }

        let client = if by_key.len() < SHARED_WATCHES_MAX { &self.client } else { &self.overflow };
        let watch = by_key.entry(key.clone()).or_insert_with(|| Arc::new(Self::start(client, key)));
        watch.readers.lock().entry(pod_uid.to_owned()).or_insert(Reader { changes, trusts_cache: is_new });
        Some(watch.clone())
    }

    fn start(client: &kube::Client, key: &ObjectKey) -> Watch<K> {
        let stop = CancellationToken::new();
        let api = Api::<K>::namespaced(client.clone(), &key.namespace);
        let cache = Cache::builder(api).fields(&format!("metadata.name={}", key.name)).start(stop.clone());

        let watch = Watch { cache, readers: Arc::default(), _stop: stop.drop_guard() };
        let readers = watch.readers.clone();
        watch.cache.on_change(move |_| {
            for reader in readers.lock().values() {
                reader.changes.send_replace(());
            }
        });
        watch
    }

    /// Ends the watches that only this pod needed.
    pub(super) fn release(&self, pod_uid: &str) {
        self.by_key.lock().retain(|_, watch| {
            let mut readers = watch.readers.lock();
            readers.remove(pod_uid);
            !readers.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;
    use crate::fake_api::FakeApi;

    #[tokio::test]
    async fn a_name_from_a_pods_spec_addresses_no_other_object() {
        let (api, client) = FakeApi::start();
        let path = "/api/v1/namespaces/d/configmaps/a".to_owned();
        api.lock().objects.insert(path, serde_json::json!({"metadata": {"name": "a"}}));
        let watches = Watches::<ConfigMap>::new(client.clone(), client);

        for (name, exists) in [("a", true), ("a?b", false), ("a b", false)] {
            let found = watches.fetch(&ObjectKey::new("d", name), REQUEST_TIMEOUT).await.unwrap();
            assert_eq!(found.is_some(), exists, "{name}");
        }
    }

    #[tokio::test]
    async fn only_the_first_watches_share_the_agents_connection() {
        let (shared, client) = FakeApi::start();
        let (separate, overflow) = FakeApi::start();
        let watches = Watches::<ConfigMap>::new(client, overflow);

        for number in 0..=SHARED_WATCHES_MAX {
            watches.get(&ObjectKey::new("d", number.to_string()), "pod", watch::Sender::default()).await.unwrap();
        }
        while shared.lock().watches.len() + separate.lock().watches.len() <= SHARED_WATCHES_MAX {
            tokio::task::yield_now().await;
        }
        assert_eq!(separate.lock().watches.len(), 1);
    }
}
