//! The cache of one kind.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use futures::{FutureExt, future::BoxFuture};
use kube::api::ObjectMeta;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;
use xebec_client::{Cache, ObjectKey, cache::Cached};
use xebec_controllers_core::{
    meta::{self, Object},
    templates,
};

use crate::{
    execute::PendingWrite,
    indexes::{self, CONTROLLER, LABEL},
    work_queue::WorkQueue,
};

/// A cache that knows how far it has come.
pub(crate) struct Informer<K> {
    cache: Cache<K>,
    /// Highest version seen. Marked changed by every change, deletions included.
    seen: watch::Sender<u64>,
    /// The results of [`Self::with_templates`], each until its object changes.
    decoded: Arc<Mutex<HashMap<ObjectKey, Decoded<K>>>>,
}

struct Decoded<K> {
    json: Arc<str>,
    object: Arc<K>,
}

impl<K> std::ops::Deref for Informer<K> {
    type Target = Cache<K>;
    fn deref(&self) -> &Cache<K> {
        &self.cache
    }
}

/// Takes the metadata of an object before and after a change.
pub(crate) type MetadataHandler = Box<dyn Fn(Option<&ObjectMeta>, Option<&ObjectMeta>) + Send + Sync>;

/// An informer of any kind.
pub(crate) trait AnyInformer: Send + Sync {
    /// [`Cache::catch_up`].
    fn request_catch_up(&self);
    /// [`Cache::caught_up`].
    fn until_caught_up(&self) -> BoxFuture<'_, ()>;
    /// Waits until the cache shows what this process wrote.
    fn until_shown<'a>(&'a self, written: &'a PendingWrite) -> BoxFuture<'a, ()>;
    /// An object as the API server sent it.
    fn stored(&self, key: &ObjectKey) -> Option<Arc<str>>;
    /// Calls `changed` for every object and every change, and `listed` after every complete list.
    fn follow_metadata(&self, changed: MetadataHandler, listed: Box<dyn Fn() + Send + Sync>);
    #[cfg(test)]
    fn objects_read(&self) -> u64;
}

impl<K: Cached + Object> Informer<K> {
    pub(crate) fn new(cache: Cache<K>) -> Arc<Self> {
        let kind = Arc::new(Self { cache, seen: watch::Sender::new(0), decoded: Arc::default() });
        let seen = kind.seen.clone();
        let decoded = Arc::clone(&kind.decoded);
        kind.cache.on_change(move |change| {
            decoded.lock().remove(&change.key);

            let version = change.new.as_ref().and_then(|object| version(&**object));
            seen.send_modify(|highest| *highest = version.unwrap_or(0).max(*highest));
        });
        kind
    }

    /// Enqueues the key of every object that exists or changes.
    pub(crate) fn feed(&self, queue: &WorkQueue) {
        let queue = queue.clone();
        self.on_change(move |change| {
            if queue.is_open() {
                queue.add(change.key.clone());
            }
        });
    }

    /// Enqueues the keys that `keys` derives from the old and the new object of every change.
    pub(crate) fn feed_with(&self, queue: &WorkQueue, keys: impl Fn(&K) -> Vec<ObjectKey> + Send + Sync + 'static) {
        self.feed_if(queue, |_, _| true, keys);
    }

    /// As [`Self::feed_with`], but of the updates only for those that `matter`.
    pub(crate) fn feed_if(
        &self,
        queue: &WorkQueue,
        matter: fn(&K, &K) -> bool,
        keys: impl Fn(&K) -> Vec<ObjectKey> + Send + Sync + 'static,
    ) {
        let queue = queue.clone();
        self.on_change(move |change| {
            let update = change.old.as_ref().zip(change.new.as_ref());
            if !queue.is_open() || update.is_some_and(|(old, new)| !matter(old, new)) {
                return;
            }

            for key in change.old.iter().chain(&change.new).flat_map(|object| keys(object)) {
                queue.add(key);
            }
        });
    }

    /// The objects that `owner` controls.
    pub(crate) fn controlled_by<O: Object>(&self, owner: &O) -> Vec<Arc<K>> {
        let mut objects = self.indexed(CONTROLLER, meta::uid(owner));
        objects.retain(|object| has_controller(&**object, owner));
        objects
    }

    /// The objects that `owner` controls, and those in its namespace that have no controller.
    pub(crate) fn claimable_by<O: Object>(&self, owner: &O) -> Vec<Arc<K>> {
        self.claimable_with_labels(owner, None)
    }

    /// As [`Self::claimable_by`], without the orphans that lack one of these labels. Labels need the [`LABEL`] index.
    pub(crate) fn claimable_with_labels<O: Object>(
        &self,
        owner: &O,
        labels: Option<&BTreeMap<String, String>>,
    ) -> Vec<Arc<K>> {
        let namespace = meta::namespace(owner);
        let mut terms = vec![(CONTROLLER, indexes::orphans_of(namespace))];
        terms.extend(indexes::label_keys(namespace, labels).map(|label| (LABEL, label)));

        // In this order, an object that is adopted between the two reads is found twice instead of never.
        let orphans = self.intersection(&terms);
        if orphans.is_empty() {
            return self.controlled_by(owner);
        }

        let all = orphans.into_iter().chain(self.controlled_by(owner));
        let by_name: BTreeMap<_, _> = all.map(|object| (meta::name(&*object).to_owned(), object)).collect();
        by_name.into_values().collect()
    }

    fn shows(&self, written: &PendingWrite) -> bool {
        let now = self.cache.get(&written.key);
        let gone = || {
            now.as_deref()
                .is_none_or(|object| meta::is_deleting(object) || Some(meta::uid(object)) != written.uid.as_deref())
        };
        let version_of = |object: &K| object.metadata().resource_version.as_deref()?.parse::<u64>().ok();
        match written.version {
            Some(version) if !written.removed => *self.seen.borrow() >= version,
            // An undo may have brought the UID back.
            Some(version) => gone() || now.as_deref().and_then(version_of).is_some_and(|cached| cached > version),
            None => gone(),
        }
    }
}

impl<K: Cached + Object + Serialize + PartialEq> Informer<K> {
    /// An object to make others from: its [`templates`] carry the fields that our types lack. It may be newer than the cached one.
    pub(crate) fn with_templates(&self, key: &ObjectKey) -> Option<Arc<K>> {
        // Locked before the read, so that a concurrent deletion leaves no entry behind.
        let mut decoded = self.decoded.lock();
        let json = self.cache.json(key)?;
        if let Some(known) = decoded.get(key)
            && Arc::ptr_eq(&known.json, &json)
        {
            return Some(Arc::clone(&known.object));
        }

        let mut stored: Value = serde_json::from_str(&json).ok()?;
        xebec_api::meta::remove(&mut stored, &["metadata", "managedFields"]);
        let object: K = templates::decode(&stored)?;

        // Without unknown fields it equals the cached object, and needs no memory of its own.
        let object = self.cache.get(key).filter(|cached| **cached == object).unwrap_or_else(|| Arc::new(object));
        decoded.insert(key.clone(), Decoded { json, object: Arc::clone(&object) });
        Some(object)
    }
}

/// Whether the object's controller reference leads to `owner`. The UID alone is not enough: the object's events wake the owner
/// that it names in its own namespace, so no other may count it.
pub(crate) fn has_controller<K: Object, O: Object>(object: &K, owner: &O) -> bool {
    meta::namespace(object) == meta::namespace(owner)
        && meta::controller_of(object.metadata()).is_some_and(|reference| {
            reference.uid == meta::uid(owner) && reference.name == meta::name(owner) && reference.kind == O::KIND
        })
}

fn version<K: Object>(object: &K) -> Option<u64> {
    object.metadata().resource_version.as_ref()?.parse().ok()
}

impl<K: Cached + Object> AnyInformer for Informer<K> {
    fn follow_metadata(&self, changed: MetadataHandler, listed: Box<dyn Fn() + Send + Sync>) {
        self.on_change(move |change| changed(change.old.as_deref().map(K::meta), change.new.as_deref().map(K::meta)));
        self.on_list(listed);
    }

    fn request_catch_up(&self) {
        self.cache.catch_up();
    }

    fn until_caught_up(&self) -> BoxFuture<'_, ()> {
        self.cache.caught_up().boxed()
    }

    fn until_shown<'a>(&'a self, written: &'a PendingWrite) -> BoxFuture<'a, ()> {
        async move {
            let mut changes = self.seen.subscribe();
            // The sender lives as long as `self`, so waiting cannot fail.
            while !self.shows(written) && changes.changed().await.is_ok() {}
        }
        .boxed()
    }

    fn stored(&self, key: &ObjectKey) -> Option<Arc<str>> {
        self.cache.json(key)
    }

    #[cfg(test)]
    fn objects_read(&self) -> u64 {
        self.cache.reads()
    }
}
