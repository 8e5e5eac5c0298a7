//! The garbage collector's graph builder: feeds the ownership graph from the informers, and from a metadata-only watch of every
//! other kind.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::Request;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::{
    Api, Client,
    api::DynamicObject,
    core::{ApiResource, PartialObjectMeta},
    runtime::{WatchStreamExt, watcher},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use xebec_client::{ObjectKey, error_text::with_causes, failure};
use xebec_controllers_core::{
    Action, Resource,
    garbage::{self, Graph, Item},
    meta,
};
use xebec_failpoints::control_loops::Bug;

use crate::{context::Context, discovery::Discovery, execute::Executor, informers::Informers, work_queue::WorkQueue};

/// Absent owners remembered; a UID that is gone never comes back.
const ABSENT_OWNERS_MAX: usize = 1_000;
/// Delay of discovery after a CRD has changed: several change together, and are served a moment later.
const REDISCOVER: Duration = Duration::from_secs(2);
/// Pause after a discovery in which some groups failed.
const REDISCOVER_FAILED: Duration = Duration::from_secs(15);
/// Requeue delay for an object whose owner's kind is unknown.
const UNKNOWN_KIND: Duration = Duration::from_secs(30);
/// Requeue delay for an object whose owner exists but is not in the graph, so that no event may report its deletion.
const UNWATCHED_OWNER: Duration = Duration::from_secs(15);
/// How long the collector waits at startup for a resource that fails to list, such as one of an unavailable
/// aggregated API (upstream's `initialSyncTimeout`).
const FAILING_LIST_WAIT_MAX: Duration = Duration::from_secs(30);
/// Attempts to delete an object at its cached version, before it counts as changing too often for that.
const VERSIONED_DELETIONS_MAX: u32 = 3;
/// Objects per page of a list.
const PAGE_OBJECTS: u32 = 500;

/// An owner as a dependent names it: namespace, API version, kind, name and UID. The UID alone would let a wrong reference
/// in one namespace mark a live owner in another as absent.
type OwnerKey = [String; 5];

/// Counts a resource in [`GraphBuilder::unsynced`] until it is dropped.
struct Unsynced(watch::Sender<Option<usize>>);

impl Unsynced {
    fn new(count: &watch::Sender<Option<usize>>) -> Self {
        count.send_modify(|count| *count = Some(count.unwrap_or(0) + 1));
        Self(count.clone())
    }
}

impl Drop for Unsynced {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count = count.map(|n| n.saturating_sub(1)));
    }
}

type Listener = Box<dyn Fn(&str) + Send + Sync>;
type ListListener = Box<dyn Fn() + Send + Sync>;

/// The graph of every object, kept by watches.
#[derive(Default)]
pub(crate) struct GraphBuilder {
    graph: Mutex<Graph>,
    queue: Mutex<Option<WorkQueue>>,
    /// Kinds whose first list is not complete; `None` before the first discovery.
    unsynced: watch::Sender<Option<usize>>,
    /// Called with the namespace of every deleted object.
    listeners: Mutex<Vec<Listener>>,
    /// Called after every complete list of a kind.
    list_listeners: Mutex<Vec<ListListener>>,
    absent: Mutex<HashSet<OwnerKey>>,
    /// Attempts to delete each object of the graph, by its UID.
    deletions: Mutex<HashMap<String, u32>>,
    rediscover: Notify,
    /// The resources that informers report.
    informed: Mutex<Vec<Resource>>,
    /// Informers whose first list is not complete.
    unsynced_informers: watch::Sender<Option<usize>>,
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
            let unsynced = Mutex::new(Some(Unsynced::new(&self.unsynced_informers)));
            let listed = move || {
                garbage.announce_list();
                unsynced.lock().take();
            };
            informer.follow_metadata(Box::new(changed), Box::new(listed));
        }
    }

    fn apply(&self, resource: &Resource, old: Option<&ObjectMeta>, new: Option<&ObjectMeta>) {
        if let Some(item) = new.and_then(|new| Item::new(resource, new)) {
            let wake = self.graph.lock().upsert(item);
            self.wake_all(wake);
        }

        if let Some(old) = old
            && let Some(uid) = &old.uid
            && new.is_none_or(|new| new.uid != old.uid)
        {
            self.drop_item(old.namespace.as_deref().unwrap_or_default(), uid);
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
            let mut watches: BTreeMap<Resource, CancellationToken> = BTreeMap::new();
            loop {
                let failed = self.follow_discovery(&client, &discovery, &mut watches, &stop).await;
                let retry = async {
                    if failed {
                        tokio::time::sleep(REDISCOVER_FAILED).await;
                    } else {
                        std::future::pending::<()>().await;
                    }
                };
                tokio::select! {
                    () = self.rediscover.notified() => tokio::time::sleep(REDISCOVER).await,
                    () = retry => {}
                }
                discovery.forget();
            }
        };

        tokio::select! {
            () = stop.cancelled() => {}
            () = work => {}
        }
    }

    /// Starts watches of new resources and stops those of removed ones. Returns whether discovery was incomplete.
    async fn follow_discovery(
        self: &Arc<Self>,
        client: &Client,
        discovery: &Discovery,
        watches: &mut BTreeMap<Resource, CancellationToken>,
        stop: &CancellationToken,
    ) -> bool {
        let catalog = match discovery.catalog(client).await {
            Ok(catalog) => catalog,
            Err(error) => {
                tracing::warn!(error = with_causes(&error), "failed to discover API resources");
                return true;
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

        // After a partial discovery, a resource that is not listed may still exist.
        if catalog.failures.is_empty() {
            watches.retain(|resource, watch| {
                let kept = wanted.contains(resource);
                if !kept {
                    watch.cancel();
                }
                kept
            });
        }

        // Held until all watches are started, so that the count does not pass through zero.
        let _starting = Unsynced::new(&self.unsynced);
        for resource in wanted {
            if watches.contains_key(&resource) {
                continue;
            }

            let end = stop.child_token();
            watches.insert(resource.clone(), end.clone());
            let unsynced = Unsynced::new(&self.unsynced);
            let garbage = Arc::clone(self);
            let client = client.clone();
            tokio::spawn(async move {
                tokio::select! {
                    () = end.cancelled() => {}
                    () = garbage.watch_kind(client, &resource, unsynced) => {}
                }
            });
        }

        !catalog.failures.is_empty()
    }

    async fn watch_kind(&self, client: Client, resource: &Resource, unsynced: Unsynced) {
        let kind = ApiResource {
            group: resource.group.to_string(),
            version: resource.version.to_string(),
            api_version: resource.api_version(),
            kind: resource.kind.to_string(),
            plural: resource.plural.to_string(),
        };
        let api: Api<PartialObjectMeta<DynamicObject>> = Api::all_with(client, &kind);
        let config = watcher::Config::default().page_size(PAGE_OBJECTS);
        let mut events = pin!(watcher(api, config).default_backoff());

        let defines_kinds = matches!(&*resource.plural, "customresourcedefinitions" | "apiservices");
        let mut known: HashMap<ObjectKey, String> = HashMap::new();
        let mut listed: HashMap<ObjectKey, String> = HashMap::new();
        let mut unsynced = Some(unsynced);
        let started = tokio::time::Instant::now();

        while let Some(event) = events.next().await {
            tokio::task::coop::consume_budget().await;
            let event = match event {
                Ok(event) => event,
                Err(error) => {
                    tracing::debug!(%resource, error = with_causes(&error), "failed to list or watch; retrying");
                    if started.elapsed() >= FAILING_LIST_WAIT_MAX && unsynced.take().is_some() {
                        tracing::warn!(%resource, error = with_causes(&error), "failed to list a resource; collecting garbage without it");
                    }
                    continue;
                }
            };

            match event {
                watcher::Event::Init => listed.clear(),
                watcher::Event::InitApply(object) => listed.extend(self.note(resource, &object)),
                watcher::Event::InitDone => {
                    let gone = known.iter().filter(|(key, uid)| listed.get(*key) != Some(*uid));
                    for (key, uid) in gone {
                        self.drop_item(&key.namespace, uid);
                    }
                    known = std::mem::take(&mut listed);
                    self.announce_list();
                    drop(unsynced.take());
                }
                watcher::Event::Apply(object) => {
                    let before = known.get(&key_of(&object)).cloned();
                    if let Some((key, uid)) = self.note(resource, &object) {
                        if let Some(before) = before.filter(|before| *before != uid) {
                            self.drop_item(&key.namespace, &before);
                        }
                        known.insert(key, uid);
                    }
                    if defines_kinds {
                        self.rediscover.notify_one();
                    }
                }
                watcher::Event::Delete(object) => {
                    let key = key_of(&object);
                    let uid = object.metadata.uid.clone().or_else(|| known.get(&key).cloned());
                    known.remove(&key);
                    if let Some(uid) = uid {
                        self.drop_item(&key.namespace, &uid);
                    }
                    if defines_kinds {
                        self.rediscover.notify_one();
                    }
                }
            }
        }
    }

    fn note(&self, resource: &Resource, object: &PartialObjectMeta<DynamicObject>) -> Option<(ObjectKey, String)> {
        let item = Item::new(resource, &object.metadata)?;
        let uid = item.uid.clone();
        let wake = self.graph.lock().upsert(item);
        self.wake_all(wake);
        Some((key_of(object), uid))
    }

    fn drop_item(&self, namespace: &str, uid: &str) {
        let wake = self.graph.lock().remove(uid);
        self.deletions.lock().remove(uid);
        self.wake_all(wake);
        if !namespace.is_empty() {
            for listener in self.listeners.lock().iter() {
                listener(namespace);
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
        self.on_gone(move |namespace| {
            let key = ObjectKey::cluster(namespace);
            let object = informers.upgrade().and_then(|informers| informers.namespaces.get(&key));
            if object.is_some_and(|object| meta::is_deleting(&*object)) {
                queue.add(key);
            }
        });
    }

    /// Calls `listener` with the namespace of every object that is deleted from now on.
    pub(crate) fn on_gone(&self, listener: impl Fn(&str) + Send + Sync + 'static) {
        self.listeners.lock().push(Box::new(listener));
    }

    /// Calls `listener` after every complete list of a kind, since changes between two lists have no events.
    pub(crate) fn on_listed(&self, listener: impl Fn() + Send + Sync + 'static) {
        self.list_listeners.lock().push(Box::new(listener));
    }

    /// Waits until every kind known at first has been listed.
    pub(crate) async fn complete(&self) {
        let mut unsynced = self.unsynced.subscribe();
        if unsynced.wait_for(|count| *count == Some(0)).await.is_err() {
            std::future::pending::<()>().await;
        }

        // An informer never syncs if the API server does not serve its kind.
        let mut unsynced = self.unsynced_informers.subscribe();
        if tokio::time::timeout(FAILING_LIST_WAIT_MAX, unsynced.wait_for(|count| count.unwrap_or(0) == 0))
            .await
            .is_err()
        {
            tracing::warn!("some informers have not synced; collecting garbage without their resources");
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

fn key_of(object: &PartialObjectMeta<DynamicObject>) -> ObjectKey {
    let meta = &object.metadata;
    ObjectKey::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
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
    if matches!(owner.name.as_str(), "" | "." | "..") || owner.name.contains(['/', '%', '?', '#']) {
        // Such a name would address another URL. Leaving the dependent alone is the safe choice.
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
