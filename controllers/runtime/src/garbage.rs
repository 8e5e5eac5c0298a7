//! The garbage collector's graph builder: feeds the ownership graph from the informers, and from a metadata-only watch of every
//! other kind.
//!
//! A new leader repeats discovery, and waits until the whole graph has caught up: an owner's `orphan` finalizer is removed when the
//! graph has no dependent left. As upstream, it waits only for a while, so that a broken aggregated API stops no collection.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use http::Request;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::{Client, Resource as _, api::DynamicObject, core::PartialObjectMeta};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_client::{Cache, ObjectKey, cache::Metadata, error_text::with_causes, failure};
use xebec_controllers_core::{
    Action, Resource,
    garbage::{self, Graph, Item},
    meta,
};
use xebec_failpoints::control_loops::Bug;

use crate::{context::Context, discovery::Discovery, execute::Executor, informers::Informers, work_queue::WorkQueue};

/// Absent owners remembered.
const ABSENT_OWNERS_MAX: usize = 1_000;
/// Delay of discovery after a CRD has changed: several change together, and are served a moment later.
const REDISCOVER: Duration = Duration::from_secs(2);
/// Time between two discoveries, as upstream: no event tells that an aggregated server has a new resource.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(30);
/// Requeue delay for an object whose owner's kind is unknown.
const UNKNOWN_KIND: Duration = Duration::from_secs(30);
/// Requeue delay for an object whose owner exists but is not in the graph, so that no event may report its deletion.
const UNWATCHED_OWNER: Duration = Duration::from_secs(15);
/// How long the collector waits at the start of a term for a resource that fails to list, such as one of an unavailable
/// aggregated API (upstream's `initialSyncTimeout`).
const FAILING_LIST_WAIT_MAX: Duration = Duration::from_secs(30);
/// Attempts to delete an object at its cached version, before it counts as changing too often for that.
const VERSIONED_DELETIONS_MAX: u32 = 3;

/// An owner as a dependent names it: namespace, API version, kind, name and UID. The UID alone would let a wrong reference
/// in one namespace mark a live owner in another as absent.
type OwnerKey = [String; 5];

/// How far the discovery has come that a term waits for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum DiscoveryState {
    #[default]
    Due,
    Running,
    Done,
}

type Listener = Box<dyn Fn(&Resource, &str) + Send + Sync>;
type ListListener = Box<dyn Fn() + Send + Sync>;

/// The graph of every object, kept by watches.
#[derive(Default)]
pub(crate) struct GraphBuilder {
    graph: Mutex<Graph>,
    queue: Mutex<Option<WorkQueue>>,
    /// The cache of each resource that no informer reports, and what stops it.
    watches: Mutex<BTreeMap<Resource, (Cache<Metadata>, DropGuard)>>,
    discovery_state: watch::Sender<DiscoveryState>,
    /// Called with the namespace of every deleted object.
    listeners: Mutex<Vec<Listener>>,
    /// Likewise of every new one.
    arrival_listeners: Mutex<Vec<Listener>>,
    /// Called after every complete list of a kind.
    list_listeners: Mutex<Vec<ListListener>>,
    absent: Mutex<HashSet<OwnerKey>>,
    /// Attempts to delete each object of the graph, by its UID.
    deletions: Mutex<HashMap<String, u32>>,
    rediscover: Notify,
    /// The resources that informers report.
    informed: Mutex<Vec<Resource>>,
}

impl GraphBuilder {
    /// Takes the kinds that the controllers cache anyway from their informers. Must come before [`Self::watch`].
    pub(crate) fn follow_informers(self: &Arc<Self>, informers: &Informers) {
        for (resource, informer) in informers.complete() {
            self.informed.lock().push(resource.clone());

            let garbage = Arc::clone(self);
            let resource = resource.clone();
            let changed = move |old: Option<&ObjectMeta>, new: Option<&ObjectMeta>| garbage.apply(&resource, old, new);

            let garbage = Arc::clone(self);
            let listed = move || garbage.announce_list();
            informer.follow_metadata(Box::new(changed), Box::new(listed));
        }
    }

    fn apply(&self, resource: &Resource, old: Option<&ObjectMeta>, new: Option<&ObjectMeta>) {
        if let Some(new) = new {
            self.note_arrival(resource, old, new);
        }
        if let Some(item) = new.and_then(|new| Item::new(resource, new)) {
            let wake = self.graph.lock().upsert(item);
            self.wake_all(wake);
        }

        if let Some(old) = old
            && let Some(uid) = &old.uid
            && new.is_none_or(|new| new.uid != old.uid)
        {
            self.drop_item(resource, old.namespace.as_deref().unwrap_or_default(), uid);
        }
    }

    /// An undo brings a UID back, and the watch of a dependent may show that first. So an owner's absence is read again for a
    /// dependent that is new, has other owners, or is no longer being deleted.
    fn note_arrival(&self, resource: &Resource, old: Option<&ObjectMeta>, new: &ObjectMeta) {
        let is_known = old.is_some_and(|old| {
            let is_cancelled = old.deletion_timestamp.is_some() && new.deletion_timestamp.is_none();
            old.uid == new.uid && old.owner_references == new.owner_references && !is_cancelled
        });
        if !is_known {
            for owner in new.owner_references.iter().flatten() {
                self.absent.lock().remove(&owner_key(owner, new.namespace.as_deref()));
            }
        }

        if let (None, Some(namespace)) = (old, &new.namespace) {
            for listener in self.arrival_listeners.lock().iter() {
                listener(resource, namespace);
            }
        }
    }

    fn is_informed(&self, resource: &Resource) -> bool {
        self.informed
            .lock()
            .iter()
            .any(|informed| informed.group == resource.group && informed.plural == resource.plural)
    }

    fn announce_list(&self) {
        for listener in self.list_listeners.lock().iter() {
            listener();
        }
    }

    /// Watches every other kind until `stop`.
    pub(crate) async fn watch(self: Arc<Self>, client: Client, discovery: Arc<Discovery>, stop: CancellationToken) {
        let work = async {
            loop {
                self.advance_discovery(DiscoveryState::Due, DiscoveryState::Running);
                let is_discovered = self.follow_discovery(&client, &discovery, &stop).await;
                if is_discovered {
                    self.advance_discovery(DiscoveryState::Running, DiscoveryState::Done);
                }

                let mut state = self.discovery_state.subscribe();
                let is_due = state.wait_for(|state| *state == DiscoveryState::Due).map(drop);
                let pause = if is_discovered { DISCOVERY_PERIOD } else { REDISCOVER };
                tokio::select! {
                    () = is_due => {}
                    () = self.rediscover.notified() => tokio::time::sleep(REDISCOVER).await,
                    () = tokio::time::sleep(pause) => {}
                }
            }
        };
        stop.run_until_cancelled(work).await;
    }

    fn advance_discovery(&self, from: DiscoveryState, to: DiscoveryState) {
        self.discovery_state.send_modify(|state| {
            if *state == from {
                *state = to;
            }
        });
    }

    /// Starts watches of new resources and stops those of removed ones. Returns whether the API server has responded.
    async fn follow_discovery(
        self: &Arc<Self>,
        client: &Client,
        discovery: &Discovery,
        stop: &CancellationToken,
    ) -> bool {
        let catalog = match discovery.refresh(client).await {
            Ok(catalog) => catalog,
            Err(error) => {
                tracing::warn!(error = with_causes(&error), "failed to discover API resources");
                return false;
            }
        };

        let wanted: BTreeSet<Resource> = catalog
            .kinds
            .iter()
            .filter(|served| served.allows(&["list", "watch", "delete"]))
            .map(|served| served.resource.clone())
            .filter(|resource| !matches!((&*resource.group, &*resource.plural), ("" | "events.k8s.io", "events")))
            .filter(|resource| !self.is_informed(resource))
            .collect();

        let mut watches = self.watches.lock();
        // After a partial discovery, a resource that is not listed may still exist.
        if catalog.failures.is_empty() {
            watches.retain(|resource, _| wanted.contains(resource));
        }
        for resource in wanted {
            watches.entry(resource).or_insert_with_key(|resource| {
                let end = stop.child_token();
                (self.watch_resource(client, resource, end.clone()), end.drop_guard())
            });
        }
        true
    }

    fn watch_resource(
        self: &Arc<Self>,
        client: &Client,
        resource: &Resource,
        end: CancellationToken,
    ) -> Cache<Metadata> {
        let strip = |object: &mut Metadata| {
            object.meta_mut().labels = None;
            object.meta_mut().annotations = None;
        };
        let cache = Cache::metadata_at(client.clone(), resource.path(None, None, None)).transform(strip).start(end);

        // Weak, since the builder holds the cache.
        let garbage = Arc::downgrade(self);
        let resource = resource.clone();
        cache.on_change(move |change| {
            let Some(garbage) = garbage.upgrade() else { return };
            garbage.apply(
                &resource,
                change.old.as_deref().map(Metadata::meta),
                change.new.as_deref().map(Metadata::meta),
            );
            if matches!(&*resource.plural, "customresourcedefinitions" | "apiservices") {
                garbage.rediscover.notify_one();
            }
        });

        let garbage = Arc::downgrade(self);
        cache.on_list(move || {
            if let Some(garbage) = garbage.upgrade() {
                garbage.announce_list();
            }
        });
        cache
    }

    fn drop_item(&self, resource: &Resource, namespace: &str, uid: &str) {
        let wake = self.graph.lock().remove(uid);
        self.deletions.lock().remove(uid);
        self.wake_all(wake);
        if !namespace.is_empty() {
            for listener in self.listeners.lock().iter() {
                listener(resource, namespace);
            }
        }
    }

    fn wake_all(&self, uids: Vec<String>) {
        if let Some(queue) = &*self.queue.lock() {
            for uid in uids {
                queue.add(ObjectKey::cluster(uid));
            }
        }
    }

    /// Sends every suspect to `queue` from now on.
    pub(crate) fn wake(&self, queue: &WorkQueue) {
        *self.queue.lock() = Some(queue.clone());
    }

    /// Enqueues a terminating namespace whenever one of its objects is deleted.
    pub(crate) fn wake_namespaces(&self, context: &Arc<Context>, queue: &WorkQueue) {
        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        self.on_gone(move |_, namespace| {
            let key = ObjectKey::cluster(namespace);
            let object = informers.upgrade().and_then(|informers| informers.namespaces.get(&key));
            if object.is_some_and(|object| meta::is_deleting(&*object)) {
                queue.add(key);
            }
        });
    }

    /// Calls `listener` with the resource and the namespace of every object that is deleted from now on.
    pub(crate) fn on_gone(&self, listener: impl Fn(&Resource, &str) + Send + Sync + 'static) {
        self.listeners.lock().push(Box::new(listener));
    }

    /// As [`Self::on_gone`], for every object that is created.
    pub(crate) fn on_arrived(&self, listener: impl Fn(&Resource, &str) + Send + Sync + 'static) {
        self.arrival_listeners.lock().push(Box::new(listener));
    }

    /// Calls `listener` after every complete list of a kind, since changes between two lists have no events.
    pub(crate) fn on_listed(&self, listener: impl Fn() + Send + Sync + 'static) {
        self.list_listeners.lock().push(Box::new(listener));
    }

    /// Starts to bring the resources that no informer reports to the store's present revision, and looks for new ones.
    pub(crate) fn catch_up(&self) {
        for (cache, _) in self.watches.lock().values() {
            cache.catch_up();
        }
        self.discovery_state.send_replace(DiscoveryState::Due);
    }

    /// Waits until the graph has caught up, but not for ever for any one resource.
    pub(crate) async fn caught_up(&self, informers: &Informers) {
        let mut state = self.discovery_state.subscribe();
        state.wait_for(|state| *state == DiscoveryState::Done).await.expect("the sender lives in self");

        let watched: Vec<_> =
            self.watches.lock().iter().map(|(resource, (cache, _))| (resource.clone(), cache.clone())).collect();
        let mut waits: Vec<_> =
            informers.complete().map(|(resource, cache)| (resource, cache.until_caught_up())).collect();
        waits.extend(watched.iter().map(|(resource, cache)| (resource, cache.caught_up().boxed())));

        let deadline = tokio::time::Instant::now() + FAILING_LIST_WAIT_MAX;
        for (resource, wait) in waits {
            if tokio::time::timeout_at(deadline, wait).await.is_err() {
                tracing::warn!(%resource, "failed to sync a resource; collecting garbage without it");
            }
        }
    }

    /// Every object that might be garbage.
    pub(crate) fn suspects(&self) -> Vec<ObjectKey> {
        self.graph.lock().suspects().into_iter().map(ObjectKey::cluster).collect()
    }

    /// The actions for an object, and the object if they delete it after too many failed attempts.
    fn reconcile(&self, uid: &str, absent: BTreeSet<String>) -> (Vec<Action>, Option<Item>) {
        let graph = self.graph.lock();
        let mut actions = garbage::reconcile(&garbage::Observed { graph: &graph, uid, absent });

        // Dependents are orphaned independently of each other, and the owner's finalizer must wait for all of them.
        // The last one's event brings the owner back.
        if actions.len() > 1 && graph.get(uid).is_some_and(|item| item.deleting) {
            actions.pop();
        }

        if !matches!(actions.last(), Some(Action::Delete { .. })) {
            return (actions, None);
        }

        let mut deletions = self.deletions.lock();
        let attempts = deletions.entry(uid.to_owned()).or_default();
        *attempts = attempts.saturating_add(1);
        let busy = if *attempts > VERSIONED_DELETIONS_MAX { graph.get(uid).cloned() } else { None };
        (actions, busy)
    }

    /// Whether an owner is known to be deleted.
    fn is_known_absent(&self, owner: &OwnerKey) -> bool {
        self.absent.lock().contains(owner)
    }

    fn remember_absent(&self, owner: OwnerKey) {
        let mut absent = self.absent.lock();
        if absent.len() >= ABSENT_OWNERS_MAX {
            absent.clear();
        }
        absent.insert(owner);
    }
}

fn owner_key(owner: &OwnerReference, namespace: Option<&str>) -> OwnerKey {
    [namespace.unwrap_or_default(), &owner.api_version, &owner.kind, &owner.name, &owner.uid].map(str::to_owned)
}

/// Reads the owners that the graph lacks, then decides.
pub(crate) fn decide<'a>(
    context: &'a Context,
    executor: &'a Executor,
    key: &'a ObjectKey,
) -> BoxFuture<'a, Result<Vec<Action>, kube::Error>> {
    async move {
        let garbage = &context.garbage;
        let (owners, namespace) = {
            let graph = garbage.graph.lock();
            let Some(item) = graph.get(&key.name) else { return Ok(Vec::new()) };
            (graph.unknown_owners(&key.name), item.target.namespace.clone())
        };

        let mut absent = BTreeSet::new();
        let mut recheck = None;
        for owner in owners {
            match look_up_owner(context, executor, &owner, namespace.as_deref()).await? {
                OwnerState::Absent => {
                    garbage.remember_absent(owner_key(&owner, namespace.as_deref()));
                    absent.insert(owner.uid);
                }
                OwnerState::Present => recheck = Some(Action::Wake { after: UNWATCHED_OWNER }),
                OwnerState::Unknown => return Ok(vec![Action::Wake { after: UNKNOWN_KIND }]),
            }
        }

        let (mut actions, busy) = garbage.reconcile(&key.name, absent);
        if let Some(item) = busy
            && has_same_ownership(&executor.client, &item).await?
            && let Some(Action::Delete { options, .. }) = actions.last_mut()
        {
            options.resource_version = None;
        }
        actions.extend(recheck);
        Ok(actions)
    }
    .boxed()
}

enum OwnerState {
    Present,
    Absent,
    /// The owner's kind is not served, so its existence is unknown and nothing is deleted.
    Unknown,
}

async fn look_up_owner(
    context: &Context,
    executor: &Executor,
    owner: &OwnerReference,
    namespace: Option<&str>,
) -> Result<OwnerState, kube::Error> {
    if context.garbage.is_known_absent(&owner_key(owner, namespace)) || Bug::OwnerIsNotLookedUp.is_enabled() {
        return Ok(OwnerState::Absent);
    }

    let catalog = context.discovery.catalog(&executor.client).await?;
    let Some(resource) = catalog.find(&owner.api_version, &owner.kind) else {
        let is_deleted = context.garbage.graph.lock().saw_deleted(&owner.uid);
        return Ok(if is_deleted { OwnerState::Absent } else { OwnerState::Unknown });
    };
    if !catalog.serves(&owner.api_version, &owner.kind) {
        // Upstream cannot resolve such a reference, so a cluster that is taken over may rely on its dependent.
        return Ok(OwnerState::Unknown);
    }
    if resource.namespaced && namespace.is_none() {
        // A namespaced object cannot own one of the cluster's scope; upstream leaves such objects alone too.
        return Ok(OwnerState::Unknown);
    }
    if matches!(owner.name.as_str(), "" | "." | "..") || owner.name.contains(['/', '%']) {
        // No object has such a name, and a server may resolve it to another URL. Leaving the dependent alone is the safe choice.
        return Ok(OwnerState::Unknown);
    }

    let live = read_metadata(&executor.client, resource.path(namespace, Some(&owner.name), None)).await?;
    let exists = live.is_some_and(|live| live.uid.as_ref() == Some(&owner.uid));
    Ok(if exists { OwnerState::Present } else { OwnerState::Absent })
}

/// Whether a live read differs from the cached item in nothing but its version.
async fn has_same_ownership(client: &Client, cached: &Item) -> Result<bool, kube::Error> {
    let target = &cached.target;
    let path = target.resource.path(target.namespace.as_deref(), Some(&target.name), None);
    let Some(mut live) = read_metadata(client, path).await? else { return Ok(false) };

    live.resource_version.clone_from(&cached.resource_version);
    Ok(Item::new(&target.resource, &live).as_ref() == Some(cached))
}

async fn read_metadata(client: &Client, path: String) -> Result<Option<ObjectMeta>, kube::Error> {
    let request = Request::get(path)
        .header(http::header::ACCEPT, "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json")
        .body(Vec::new())
        .map_err(kube::Error::HttpError)?;
    match client.request::<PartialObjectMeta<DynamicObject>>(request).await {
        Ok(object) => Ok(Some(object.metadata)),
        Err(error) if failure::is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::{Value, json};

    use super::*;
    use crate::fake::Fake;

    fn metadata() -> Value {
        json!({ "name": "c", "namespace": "a", "uid": "c", "ownerReferences": [{ "uid": "gone" }] })
    }

    fn cached() -> Item {
        Item::new(&Resource::of::<ConfigMap>(), &serde_json::from_value(metadata()).unwrap()).unwrap()
    }

    #[test]
    fn an_object_is_busy_after_three_failed_deletions() {
        let builder = GraphBuilder::default();
        builder.wake_all(builder.graph.lock().upsert(cached()));

        for is_busy in [false, false, false, true] {
            assert_eq!(builder.reconcile("c", ["gone".to_owned()].into()).1.is_some(), is_busy);
        }
    }

    #[test]
    fn an_owner_is_read_again_for_a_dependent_that_returns() {
        let builder = GraphBuilder::default();
        let resource = Resource::of::<ConfigMap>();
        let dependent: ObjectMeta = serde_json::from_value(metadata()).unwrap();
        let deletion_timestamp = Some(meta::wire_time(jiff::Timestamp::UNIX_EPOCH));
        let terminating = ObjectMeta { deletion_timestamp, ..dependent.clone() };
        let owner = owner_key(&cached().owners[0], Some("a"));

        for (before, is_remembered) in [(Some(&dependent), true), (Some(&terminating), false), (None, false)] {
            builder.remember_absent(owner.clone());
            builder.apply(&resource, before, Some(&dependent));
            assert_eq!(builder.is_known_absent(&owner), is_remembered);
        }
    }

    #[tokio::test]
    async fn a_busy_object_is_deleted_at_any_version_only_if_its_ownership_is_unchanged() {
        for (field, value, is_same) in [
            ("labels", json!({ "tick": "2" }), true),
            ("ownerReferences", json!([{ "uid": "adopter" }]), false),
            ("finalizers", json!(["orphan"]), false),
            ("uid", json!("new"), false),
        ] {
            let mut live = metadata();
            live[field] = value;
            let fake = Fake::new();
            fake.put("configmaps", "a", json!({ "metadata": live }));

            assert_eq!(has_same_ownership(&fake.client(), &cached()).await.unwrap(), is_same, "{field}");
        }
    }
}
