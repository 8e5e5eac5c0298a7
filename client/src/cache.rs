//! A local copy of all objects of a kind, kept by list and watch.
//!
//! Readers get `Arc`s from an ordered map. Event handlers map each change to keys, synchronously and in order, and add them to a
//! deduplicating [`Queue`]. So a slow consumer neither loses a change nor blocks the watch, and the backlog is bounded by the
//! number of keys.

mod builder;
mod metadata;

pub use builder::CacheBuilder;
pub use metadata::Metadata;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Api, Resource};
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::key::ObjectKey;
use crate::last_failure::LastFailure;
use crate::queue::Queue;
use crate::reflect::CatchUps;

/// Objects per page of a list, as client-go's pager asks for.
pub const LIST_PAGE_OBJECTS: u32 = 500;

/// What a kind must be to be cached: any type of k8s-openapi, or [`kube::core::DynamicObject`]-like static types.
pub trait Cached: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static {}
impl<K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static> Cached for K {}

/// One change of one object, as seen by a feed.
pub struct Change<K> {
    /// Which object.
    pub key: ObjectKey,
    /// What the cache held before.
    pub old: Option<Arc<K>>,
    /// What it holds now; `None` once deleted.
    pub new: Option<Arc<K>>,
}

type IndexFn<K> = Box<dyn Fn(&K) -> Vec<String> + Send + Sync>;
type Feed<K> = Box<dyn Fn(&Change<K>) + Send + Sync>;

/// A local copy of all objects of a kind. Clones share it.
pub struct Cache<K>(Arc<Inner<K>>);

impl<K> Clone for Cache<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Inner<K> {
    store: RwLock<Store<K>>,
    /// Held while a change is applied and delivered, so that every handler sees every change once and in order.
    feeds: Mutex<Vec<Feed<K>>>,
    list_handlers: Mutex<Vec<Box<dyn Fn() + Send + Sync>>>,
    synced: watch::Sender<bool>,
    /// `None` without a watch.
    catch_ups: Option<CatchUps>,
    failure: LastFailure,
    reads: AtomicU64,
}

struct Store<K> {
    /// The indexes share these keys.
    objects: BTreeMap<Arc<ObjectKey>, Arc<K>>,
    indexes: HashMap<&'static str, Index<K>>,
    json: Option<HashMap<ObjectKey, Arc<str>>>,
}

type KeysByValue = HashMap<String, BTreeSet<Arc<ObjectKey>>>;

struct Index<K> {
    values_of: IndexFn<K>,
    /// Built at the first lookup. A standby makes none until it leads.
    keys: OnceLock<KeysByValue>,
}

impl<K> Store<K> {
    fn index(&self, name: &str) -> Option<&KeysByValue> {
        let index = self.indexes.get(name)?;
        Some(index.keys.get_or_init(|| {
            let mut keys = KeysByValue::new();
            for (key, object) in &self.objects {
                reindex(&mut keys, key, None, Some(isolated(key, &|| (index.values_of)(object))));
            }
            keys
        }))
    }
}

impl<K> Index<K> {
    fn update(&mut self, key: &Arc<ObjectKey>, old: Option<&K>, new: Option<&K>) {
        let Some(keys) = self.keys.get_mut() else { return };
        let values = |object: &K| isolated(key, &|| (self.values_of)(object));
        reindex(keys, key, old.map(values), new.map(values));
    }
}

impl<K: Cached> Cache<K> {
    /// A cache of all objects `api` can see, with bounded pages and bookmarks.
    pub fn builder(api: Api<K>) -> CacheBuilder<K> {
        CacheBuilder::new(api)
    }

    /// A cache without further settings, of all objects of the kind.
    pub fn start(client: kube::Client, stop: CancellationToken) -> Self {
        Self::builder(Api::all(client)).start(stop)
    }

    /// A cache without a watch, filled by hand: for tests of what is built on caches.
    pub fn fixed(objects: impl IntoIterator<Item = K>) -> Self {
        let cache = Self::empty(None);
        cache.replace(objects.into_iter().collect());
        cache
    }

    fn empty(catch_ups: Option<CatchUps>) -> Self {
        Self(Arc::new(Inner {
            store: RwLock::new(Store { objects: BTreeMap::new(), indexes: HashMap::new(), json: None }),
            feeds: Mutex::default(),
            list_handlers: Mutex::default(),
            synced: watch::Sender::new(false),
            catch_ups,
            failure: LastFailure::default(),
            reads: AtomicU64::new(0),
        }))
    }

    /// [`CacheBuilder::index`] for a cache that runs already.
    pub fn add_index(&self, name: &'static str, values: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) {
        self.0.store.write().indexes.insert(name, Index { values_of: Box::new(values), keys: OnceLock::new() });
    }

    /// The object of this key.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.0.reads.fetch_add(1, Ordering::Relaxed);
        self.0.store.read().objects.get(key).cloned()
    }

    /// The object as the API server sent it, with the fields that `K` lacks. It needs [`CacheBuilder::keep_json`], and may be
    /// newer than what [`Self::get`] returned, never older.
    pub fn json(&self, key: &ObjectKey) -> Option<Arc<str>> {
        self.0.store.read().json.as_ref()?.get(key).cloned()
    }

    fn record_json(&self, key: &ObjectKey, encoded: &[u8]) {
        if let Some(json) = &mut self.0.store.write().json {
            json.insert(key.clone(), String::from_utf8_lossy(encoded).into());
        }
    }

    /// The cached copy of a listed object if it is unchanged, so that a relist does not hold everything twice.
    fn reuse(&self, key: &ObjectKey, listed: Arc<K>) -> Arc<K> {
        let store = self.0.store.read();
        store.objects.get(key).filter(|cached| same_version::<K>(cached, &listed)).cloned().unwrap_or(listed)
    }

    /// The objects that `select` picks, counted as read.
    fn read(&self, select: impl FnOnce(&Store<K>) -> Vec<Arc<K>>) -> Vec<Arc<K>> {
        let objects = select(&self.0.store.read());
        self.0.reads.fetch_add(objects.len() as u64, Ordering::Relaxed);
        objects
    }

    /// All objects, ordered by key.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.read(|store| store.objects.values().cloned().collect())
    }

    /// All keys, ordered.
    pub fn keys(&self) -> Vec<ObjectKey> {
        self.0.store.read().objects.keys().map(|key| ObjectKey::clone(key)).collect()
    }

    /// All objects of a namespace, ordered by name; costs only those.
    pub fn namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        self.name_prefix(namespace, "")
    }

    /// The objects of a namespace whose names begin with `prefix`, ordered by name; costs only those.
    pub fn name_prefix(&self, namespace: &str, prefix: &str) -> Vec<Arc<K>> {
        self.read(|store| {
            let from_first = store.objects.range(ObjectKey::new(namespace, prefix)..);
            let found = from_first.take_while(|(key, _)| key.namespace == namespace && key.name.starts_with(prefix));
            found.map(|(_, object)| Arc::clone(object)).collect()
        })
    }

    /// The objects an index holds under `value`, ordered by key. Empty for an index that was not declared.
    pub fn indexed(&self, index: &'static str, value: &str) -> Vec<Arc<K>> {
        self.read(|store| {
            let keys = store.index(index).and_then(|index| index.get(value));
            keys.into_iter().flatten().filter_map(|key| store.objects.get(key).cloned()).collect()
        })
    }

    /// The objects that are [indexed](Self::indexed) under every one of these values; costs the keys of the rarest.
    pub fn intersection(&self, terms: &[(&'static str, String)]) -> Vec<Arc<K>> {
        self.read(|store| {
            let sets = terms.iter().map(|(index, value)| store.index(index)?.get(value));
            let sets: Vec<_> = sets.collect::<Option<_>>().unwrap_or_default();
            let Some(rarest) = sets.iter().min_by_key(|keys| keys.len()) else { return Vec::new() };

            let keys = rarest.iter().filter(|key| sets.iter().all(|keys| keys.contains(*key)));
            keys.filter_map(|key| store.objects.get(key).cloned()).collect()
        })
    }

    /// The values under which an index holds objects.
    pub fn index_values(&self, index: &'static str) -> BTreeSet<String> {
        let store = self.0.store.read();
        store.index(index).into_iter().flat_map(|index| index.keys().cloned()).collect()
    }

    /// How many objects have been read so far.
    pub fn reads(&self) -> u64 {
        self.0.reads.load(Ordering::Relaxed)
    }

    /// The keys of [`Self::indexed`].
    pub fn indexed_keys(&self, index: &'static str, value: &str) -> Vec<ObjectKey> {
        let store = self.0.store.read();
        let keys = store.index(index).and_then(|index| index.get(value));
        keys.into_iter().flatten().map(|key| ObjectKey::clone(key)).collect()
    }

    /// How many objects [`Self::indexed`] has.
    pub fn indexed_count(&self, index: &'static str, value: &str) -> usize {
        let store = self.0.store.read();
        store.index(index).and_then(|index| index.get(value)).map_or(0, |keys| keys.len())
    }

    /// How many objects there are.
    pub fn len(&self) -> usize {
        self.0.store.read().objects.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the first list is complete.
    pub fn is_synced(&self) -> bool {
        *self.0.synced.borrow()
    }

    /// Why the cache has no watch now, and so falls behind.
    pub fn last_failure(&self) -> LastFailure {
        self.0.failure.clone()
    }

    /// Waits until the first list is complete. Never returns if the cache is stopped before that.
    pub async fn synced(&self) {
        let mut synced = self.0.synced.subscribe();
        if synced.wait_for(|synced| *synced).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Starts to bring the cache to the store's present revision. A new leader calls this, and decides nothing until
    /// [`Self::caught_up`]: its watches may lack the last writes of its predecessor.
    pub fn catch_up(&self) {
        if let Some(catch_ups) = &self.0.catch_ups {
            catch_ups.request();
        }
    }

    /// Waits until the cache is [synced](Self::synced), and it and its handlers have every change that was committed before the
    /// latest [`Self::catch_up`]. Never returns if the cache is stopped before that.
    pub async fn caught_up(&self) {
        self.synced().await;
        if let Some(catch_ups) = &self.0.catch_ups {
            catch_ups.served().await;
        }
    }

    /// Calls `feed` for every object there is (as new) and then for every change, synchronously and in order.
    ///
    /// It must be quick and must not register feeds on the same cache; reading any cache is fine.
    pub fn on_change(&self, feed: impl Fn(&Change<K>) + Send + Sync + 'static) {
        let mut feeds = self.0.feeds.lock();
        for key in self.keys() {
            let change = Change { old: None, new: self.get(&key), key };
            isolated(&change.key, &|| feed(&change));
        }
        feeds.push(Box::new(feed));
    }

    /// Calls `handler` after every complete list, and now if there has been one. What came and went between two lists was no change.
    pub fn on_list(&self, handler: impl Fn() + Send + Sync + 'static) {
        let _no_list_ends = self.0.feeds.lock();
        if self.is_synced() {
            handler();
        }
        self.0.list_handlers.lock().push(Box::new(handler));
    }

    /// Adds to `queue` the key of every object that there is or that changes.
    pub fn feed(&self, queue: &Queue<ObjectKey>) {
        let queue = queue.clone();
        self.on_change(move |change| queue.add(change.key.clone()));
    }

    /// Adds to `queue` the keys that `keys` derives from the old and the new object of each change.
    pub fn feed_with<Q>(&self, queue: &Queue<Q>, keys: impl Fn(&K) -> Vec<Q> + Send + Sync + 'static)
    where
        Q: Clone + Eq + Hash + Send + Debug + 'static,
    {
        let queue = queue.clone();
        self.on_change(move |change| {
            for object in [&change.old, &change.new].into_iter().flatten() {
                for key in keys(object) {
                    queue.add(key);
                }
            }
        });
    }

    /// Puts an object in (tests, and the watch).
    pub fn apply(&self, object: K) {
        self.change(ObjectKey::of(&object), Some(Arc::new(object)), &self.0.feeds.lock());
    }

    /// Takes an object out (tests, and the watch).
    pub fn remove(&self, key: &ObjectKey) {
        self.change(key.clone(), None, &self.0.feeds.lock());
    }

    fn replace(&self, objects: Vec<K>) {
        self.replace_listed(objects.into_iter().map(|object| (ObjectKey::of(&object), Arc::new(object))).collect());
    }

    /// Replaces the content after a list; handlers get only the differences.
    fn replace_listed(&self, fresh: BTreeMap<ObjectKey, Arc<K>>) {
        let feeds = self.0.feeds.lock();
        for gone in self.keys().into_iter().filter(|key| !fresh.contains_key(key)) {
            self.change(gone, None, &feeds);
        }

        // A list that broke off has recorded objects that never entered the cache.
        if let Some(json) = &mut self.0.store.write().json {
            json.retain(|key, _| fresh.contains_key(key));
        }
        for (key, object) in fresh {
            // Most objects of a relist are unchanged, and this loop cannot yield while it would index each of them twice.
            let is_cached = self.0.store.read().objects.get(&key).is_some_and(|cached| Arc::ptr_eq(cached, &object));
            if !is_cached {
                self.change(key, Some(object), &feeds);
            }
        }

        self.0.synced.send_replace(true);
        for handler in &*self.0.list_handlers.lock() {
            handler();
        }
    }

    fn change(&self, key: ObjectKey, new: Option<Arc<K>>, feeds: &[Feed<K>]) {
        let mut store = self.0.store.write();
        let entry = store.objects.entry(Arc::new(key.clone()));
        let shared_key = Arc::clone(entry.key());
        let old = match (entry, new.clone()) {
            (Entry::Occupied(mut entry), Some(object)) => Some(entry.insert(object)),
            (Entry::Occupied(entry), None) => Some(entry.remove()),
            (Entry::Vacant(entry), Some(object)) => {
                entry.insert(object);
                None
            }
            (Entry::Vacant(_), None) => None,
        };

        for index in store.indexes.values_mut() {
            index.update(&shared_key, old.as_deref(), new.as_deref());
        }
        if let (None, Some(json)) = (&new, &mut store.json) {
            json.remove(&key);
        }
        drop(store);

        let unchanged = match (&old, &new) {
            (None, None) => true,
            (Some(old), Some(new)) => same_version(old.as_ref(), new.as_ref()),
            _ => false,
        };
        if !unchanged {
            let change = Change { key, old, new };
            for feed in feeds {
                isolated(&change.key, &|| feed(&change));
            }
        }
    }
}

/// Runs a handler or an index function. Its panic would otherwise end the watch, and leave the cache stale for all objects.
fn isolated<T: Default>(key: &ObjectKey, work: &dyn Fn() -> T) -> T {
    crate::panics::catch_sync("informer", work).unwrap_or_else(|panic| {
        tracing::error!(%key, %panic, "failed to handle a change of an object");
        T::default()
    })
}

fn same_version<K: Resource>(old: &K, new: &K) -> bool {
    let version = &old.meta().resource_version;
    version.is_some() && *version == new.meta().resource_version && old.meta().uid == new.meta().uid
}

fn reindex(index: &mut KeysByValue, key: &Arc<ObjectKey>, old: Option<Vec<String>>, new: Option<Vec<String>>) {
    if old == new {
        return;
    }
    for value in old.into_iter().flatten() {
        if let Some(keys) = index.get_mut(&value) {
            keys.remove(key);
            if keys.is_empty() {
                index.remove(&value);
            }
        }
    }
    for value in new.into_iter().flatten() {
        index.entry(value).or_default().insert(key.clone());
    }
}

/// The owner that controls an object, if any (`metav1.GetControllerOf`).
pub fn controller_of<K: Resource>(object: &K) -> Option<&OwnerReference> {
    object.meta().owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

/// Index function: the uids of all owners.
pub fn by_owner_uid<K: Resource>(object: &K) -> Vec<String> {
    object.meta().owner_references.iter().flatten().map(|owner| owner.uid.clone()).collect()
}

/// Index function: the node a pod is bound to.
pub fn by_node(pod: &k8s_openapi::api::core::v1::Pod) -> Vec<String> {
    pod.spec.iter().filter_map(|spec| spec.node_name.clone()).filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;

    fn pod(namespace: &str, name: &str, version: &str, node: &str) -> Pod {
        serde_json::from_value(serde_json::json!({
            "metadata": {"namespace": namespace, "name": name, "resourceVersion": version, "uid": name},
            "spec": {"nodeName": node, "containers": []},
        }))
        .unwrap()
    }

    fn names(pods: Vec<Arc<Pod>>) -> Vec<String> {
        pods.iter().map(|pod| ObjectKey::of(pod.as_ref()).to_string()).collect()
    }

    #[test]
    fn indexes_follow_changes_and_relists() {
        let cache = Cache::fixed([pod("a", "x", "1", "n1")]);
        cache.add_index("node", by_node);
        cache.apply(pod("b", "y", "2", "n1"));
        assert_eq!(names(cache.indexed("node", "n1")), ["a/x", "b/y"]);
        cache.apply(pod("a", "x", "3", "n2"));
        assert_eq!(names(cache.indexed("node", "n1")), ["b/y"]);
        assert_eq!(names(cache.namespace("a")), ["a/x"]);
        cache.replace(vec![pod("c", "z", "4", "n2")]);
        assert_eq!(names(cache.indexed("node", "n1")), [""; 0]);
        assert_eq!(names(cache.indexed("node", "n2")), ["c/z"]);
    }

    #[test]
    fn feeds_hear_what_is_there_and_what_differs_after_a_relist() {
        let cache = Cache::fixed([pod("a", "same", "1", ""), pod("a", "gone", "1", ""), pod("a", "new", "1", "")]);
        let heard = Arc::new(Mutex::new(Vec::new()));
        let sink = heard.clone();
        cache.on_change(move |change| sink.lock().push((change.key.name.clone(), change.new.is_some())));
        assert_eq!(heard.lock().len(), 3);
        heard.lock().clear();
        cache.replace(vec![pod("a", "same", "1", ""), pod("a", "new", "2", "")]);
        assert_eq!(*heard.lock(), [("gone".to_owned(), false), ("new".to_owned(), true)]);
    }

    #[test]
    fn a_handler_that_panics_misses_only_that_object() {
        use k8s_openapi::api::core::v1::Namespace;

        let cache = Cache::<Namespace>::fixed([]);
        let queue = Queue::new();
        cache.on_change(|change| assert_ne!(change.key.name, "bad"));
        cache.feed(&queue);

        for name in ["bad", "good"] {
            cache.apply(serde_json::from_value(serde_json::json!({"metadata": {"name": name}})).unwrap());
        }
        assert_eq!(cache.len(), 2);
        assert_eq!(queue.len(), 2);
    }

    #[test]
    fn an_index_costs_nothing_until_its_first_lookup() {
        let cache = Cache::fixed([pod("a", "x", "1", "")]);
        let calls = Arc::new(AtomicU64::new(0));
        let counted = calls.clone();
        cache.add_index("node", move |pod| {
            counted.fetch_add(1, Ordering::Relaxed);
            by_node(pod)
        });

        cache.apply(pod("a", "x", "2", "n1"));
        assert_eq!(calls.load(Ordering::Relaxed), 0);

        assert_eq!([cache.indexed_count("node", "n1"), cache.indexed_count("node", "n2")], [1, 0]);
        assert_eq!(calls.load(Ordering::Relaxed), 1);
    }
}
