//! What the scheduler knows, fed by the caches: the snapshot, the queue, and the pods it has assumed to be bound.

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xebec_client::cache::{Cache, Cached, Change, by_node};
use xebec_client::{ObjectKey, SharedCaches};
use xebec_scheduler_core::internal::{ClusterEvent, QueueingHint};
use xebec_scheduler_core::{
    DeviceInventory, PodInfo, SchedulingQueue, Snapshot, Waiting, is_waiting_at_gate, occupied, scheduler_name,
};

/// The index of the pods without a node, which it has under this same word.
const UNBOUND: &str = "unbound";

/// The caches that scheduling needs besides pods.
pub(crate) struct Informers {
    nodes: Cache<Node>,
    services: Cache<Service>,
    namespaces: Cache<Namespace>,
    budgets: Cache<PodDisruptionBudget>,
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
    csi_nodes: Cache<CSINode>,
    csi_drivers: Cache<CSIDriver>,
    capacities: Cache<CSIStorageCapacity>,
}

impl Informers {
    /// Starts the watches. They run until `stop`.
    pub(crate) fn start(caches: &SharedCaches, client: &kube::Client, stop: &CancellationToken) -> Self {
        Self {
            nodes: caches.all(client, stop),
            services: caches.all(client, stop),
            namespaces: caches.all(client, stop),
            budgets: caches.all(client, stop),
            claims: caches.all(client, stop),
            volumes: caches.all(client, stop),
            classes: caches.all(client, stop),
            csi_nodes: caches.all(client, stop),
            csi_drivers: caches.all(client, stop),
            capacities: caches.all(client, stop),
        }
    }

    /// Waits until all have been listed.
    pub(crate) async fn synced(&self) {
        tokio::join!(
            self.nodes.synced(),
            self.services.synced(),
            self.namespaces.synced(),
            self.budgets.synced(),
            self.claims.synced(),
            self.volumes.synced(),
            self.classes.synced(),
            self.csi_nodes.synced(),
            self.csi_drivers.synced(),
            self.capacities.synced(),
        );
    }
}

/// Shared by the feeds and the term.
pub(crate) struct State {
    inner: Mutex<Inner>,
    pub(crate) wake: Notify,
    start: Instant,
    /// The names of the profiles.
    scheduler_names: Vec<String>,
    backoff: (Duration, Duration),
}

/// Numbers of pending pods by queue, and of cached objects.
#[derive(Default)]
pub(crate) struct Sizes {
    pub(crate) active: usize,
    pub(crate) backoff: usize,
    pub(crate) unschedulable: usize,
    pub(crate) gated: usize,
    pub(crate) nodes: usize,
    pub(crate) pods: usize,
    pub(crate) assumed: usize,
}

struct Inner {
    snapshot: Snapshot,
    queue: SchedulingQueue,
    /// Pods (by uid) placed in the snapshot whose binding the watch has not shown yet, with their keys.
    assumed: HashMap<String, ObjectKey>,
    /// How often in a row the binding of each pending pod (by uid) has failed.
    failed_bindings: HashMap<String, u32>,
    /// Pending pods that may fit because another pod arrives (affinity, spreading).
    awaiting_pods: HashSet<String>,
    /// Our pods that have scheduling gates.
    gated: HashSet<String>,
}

/// What a pod whose attempt has failed waits for.
pub(crate) enum Retry {
    /// The failure was transient, such as a rejected write.
    Backoff,
    /// An event that frees something, and that the hint allows.
    Event(Option<Box<QueueingHint>>),
    /// Another pod's arrival may help it too.
    AnyPodEvent,
}

/// What a pod is to the scheduler.
enum PodState {
    /// Bound to a node, or finished.
    Assigned,
    /// Waiting to be scheduled by us.
    Pending,
    /// Ours, once its scheduling gates are removed.
    Gated,
    /// Being deleted, or another scheduler's.
    Ignored,
}

impl State {
    pub(crate) fn new(scheduler_names: Vec<String>, backoff: (Duration, Duration)) -> Arc<Self> {
        let inner = Inner {
            snapshot: Snapshot::new(),
            queue: SchedulingQueue::new(),
            assumed: HashMap::new(),
            failed_bindings: HashMap::new(),
            awaiting_pods: HashSet::new(),
            gated: HashSet::new(),
        };
        Arc::new(Self {
            inner: Mutex::new(inner),
            wake: Notify::new(),
            start: Instant::now(),
            scheduler_names,
            backoff,
        })
    }

    /// Keeps the state current with the caches.
    pub(crate) fn follow(self: &Arc<Self>, pods: &Cache<Pod>, informers: &Informers) {
        pods.add_index(UNBOUND, |pod| if by_node(pod).is_empty() { vec![UNBOUND.to_owned()] } else { Vec::new() });

        let state = self.clone();
        pods.on_change(move |change| state.pod_changed(change));

        let state = self.clone();
        informers.nodes.on_change(move |change| state.node_changed(change));

        let state = self.clone();
        informers.services.on_change(move |change| {
            let mut inner = state.inner.lock();
            match &change.new {
                Some(service) => inner.snapshot.set_service(service),
                None => inner.snapshot.remove_service(&change.key.namespace, &change.key.name),
            }
        });

        let state = self.clone();
        informers.namespaces.on_change(move |change| {
            let mut inner = state.inner.lock();
            match &change.new {
                Some(namespace) => {
                    let labels = namespace.metadata.labels.clone().unwrap_or_default();
                    inner.snapshot.set_namespace(&change.key.name, labels);
                }
                None => inner.snapshot.remove_namespace(&change.key.name),
            }
        });

        let state = self.clone();
        informers.budgets.on_change(move |change| {
            let mut inner = state.inner.lock();
            match &change.new {
                Some(budget) => inner.snapshot.set_budget(budget),
                None => inner.snapshot.remove_budget(&change.key.namespace, &change.key.name),
            }
        });

        self.follow_storage(&informers.claims, |snapshot, change| {
            snapshot.set_claim(&change.key.namespace, &change.key.name, change.new.clone());
        });
        self.follow_storage(&informers.volumes, |snapshot, change| {
            snapshot.set_volume(&change.key.name, change.new.clone());
        });
        self.follow_storage(&informers.classes, |snapshot, change| {
            snapshot.set_class(&change.key.name, change.new.clone());
        });
        let drivers = informers.csi_drivers.clone();
        self.follow_storage(&informers.csi_drivers, move |snapshot, change| {
            snapshot.set_csi_driver(&change.key.name, change.new.clone());

            // k8s-openapi lacks this field.
            let driver = drivers.json(&change.key).and_then(|json| serde_json::from_str::<Value>(&json).ok());
            let is_required = driver.is_some_and(|driver| driver["spec"]["preventPodSchedulingIfMissing"] == true);
            snapshot.require_csi_driver(&change.key.name, is_required);
        });
        self.follow_storage(&informers.capacities, |snapshot, change| {
            snapshot.set_capacity(&change.key.namespace, &change.key.name, change.new.clone());
        });
        self.follow_storage(&informers.csi_nodes, |snapshot, change| {
            snapshot.set_csi_node(&change.key.name, change.new.clone());
        });
    }

    /// A volume, a claim or a class may be what a pod waits for.
    fn follow_storage<K: Cached>(
        self: &Arc<Self>,
        cache: &Cache<K>,
        set: impl Fn(&mut Snapshot, &Change<K>) + Send + Sync + 'static,
    ) {
        let state = self.clone();
        cache.on_change(move |change| {
            let now = state.now();
            let mut inner = state.inner.lock();
            set(&mut inner.snapshot, change);
            inner.queue.observe(&ClusterEvent::NoRoom, now);
            drop(inner);
            state.wake.notify_one();
        });
    }

    /// Reads or changes the inventory of devices, and wakes no pod.
    pub(crate) fn with_devices<T>(&self, work: impl FnOnce(&mut DeviceInventory) -> T) -> T {
        work(self.inner.lock().snapshot.devices_mut())
    }

    /// Retries the pods that a change of the inventory may help.
    pub(crate) fn devices_changed(&self) {
        let mut inner = self.inner.lock();
        let Inner { queue, snapshot, .. } = &mut *inner;
        queue.observe(&ClusterEvent::Devices(snapshot), self.now());
        drop(inner);
        self.wake.notify_one();
    }

    /// Whether a pod that waits for its volumes or devices, and its node, both still exist.
    pub(crate) fn can_bind(&self, pod: &Pod, node: &str) -> bool {
        let inner = self.inner.lock();
        inner.snapshot.node(node).is_some()
            && pod.metadata.uid.as_ref().is_some_and(|uid| inner.assumed.contains_key(uid))
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn role(&self, pod: &Pod) -> PodState {
        let bound = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).is_some_and(|name| !name.is_empty());
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if bound || matches!(phase, Some("Succeeded" | "Failed")) {
            PodState::Assigned
        } else if pod.metadata.deletion_timestamp.is_some()
            || !self.scheduler_names.iter().any(|name| name == scheduler_name(pod))
        {
            PodState::Ignored
        } else if is_waiting_at_gate(pod) {
            PodState::Gated
        } else {
            PodState::Pending
        }
    }

    fn pod_changed(&self, change: &Change<Pod>) {
        let now = self.now();
        let key = change.key.to_string();
        let mut inner = self.inner.lock();
        inner.gated.remove(&key);

        // After a relist, a new pod of the same name can replace the old one in a single change.
        if let Some(old) = &change.old
            && change.new.as_ref().is_none_or(|new| new.metadata.uid != old.metadata.uid)
        {
            inner.gone(old, &key, now);
        }
        let Some(pod) = &change.new else {
            drop(inner);
            return self.wake.notify_one();
        };

        let uid = pod.metadata.uid.clone().unwrap_or_default();
        match self.role(pod) {
            PodState::Assigned => {
                let finished = pod.status.as_ref().and_then(|status| status.phase.as_deref());
                // A resized or relabelled pod can make room too, and so can a nominated one that went elsewhere.
                let old = change
                    .old
                    .as_deref()
                    .filter(|old| old.metadata.uid == pod.metadata.uid && matches!(self.role(old), PodState::Assigned));
                let was_nominated = inner.snapshot.clear_nomination(&uid);
                let frees = matches!(finished, Some("Succeeded" | "Failed"))
                    || old.is_some_and(|old| affects_scheduling(Some(old), pod))
                    || was_nominated;
                let counted_on = inner.snapshot.node_of_pod(&uid);

                inner.assumed.remove(&uid);
                inner.failed_bindings.remove(&uid);
                inner.queue.remove(&key);
                inner.awaiting_pods.remove(&key);

                // Most changes of a bound pod are of its status.
                let recounts = old.is_none_or(|old| old.metadata.deletion_timestamp != pod.metadata.deletion_timestamp);
                if frees || recounts || old.is_some_and(|old| affects_preemption(old, pod)) {
                    inner.snapshot.set_pod(pod);
                }
                // A pod that was assumed elsewhere, and bound by someone else, frees that node.
                let has_moved = counted_on.is_some() && counted_on != inner.snapshot.node_of_pod(&uid);
                if was_nominated {
                    inner.queue.changed(now);
                } else if frees || has_moved {
                    inner.freed(pod, counted_on.as_deref(), now);
                } else if recounts && !inner.awaiting_pods.is_empty() {
                    inner.queue.observe(&ClusterEvent::NoRoom, now);
                }
            }
            PodState::Gated => {
                inner.gated.insert(key);
            }
            PodState::Ignored => {
                inner.queue.remove(&key);
                inner.awaiting_pods.remove(&key);
                inner.nominate(pod, None, now);
                // Deleted while it waited for its volumes, and kept by a finalizer.
                if inner.assumed.contains_key(&uid) {
                    inner.gone(pod, &key, now);
                }
            }
            PodState::Pending if inner.assumed.contains_key(&uid) => {}
            PodState::Pending => {
                if !inner.queue.contains(&key) || affects_scheduling(change.old.as_deref(), pod) {
                    inner.enqueue(&key, pod);
                }
            }
        }
        drop(inner);
        self.wake.notify_one();
    }

    fn node_changed(&self, change: &Change<Node>) {
        let now = self.now();
        let mut inner = self.inner.lock();
        match &change.new {
            Some(node) => {
                inner.snapshot.set_node(node);
                if change.old.as_ref().is_none_or(|old| may_fit_more(old, node)) {
                    inner.queue.changed(now);
                }
            }
            None => {
                inner.snapshot.remove_node(&change.key.name);
                // The emptiest topology domain may have gone with it.
                if !inner.awaiting_pods.is_empty() {
                    inner.queue.changed(now);
                }
            }
        }
        drop(inner);
        self.wake.notify_one();
    }

    /// Begins a term: drops the assumed pods of an earlier one, and enqueues all pending pods.
    pub(crate) fn restart(&self, pods: &Cache<Pod>) {
        // Listed under the lock: a change that the list does not show yet is applied afterwards.
        let mut inner = self.inner.lock();
        let unbound = pods.indexed(UNBOUND, UNBOUND);

        let assumed: Vec<String> = inner.assumed.drain().map(|(uid, _)| uid).collect();
        for uid in &assumed {
            inner.snapshot.remove_pod(uid);
        }
        inner.queue = SchedulingQueue::with_backoff(self.backoff.0, self.backoff.1);
        inner.awaiting_pods.clear();
        *inner.snapshot.devices_mut() = DeviceInventory::default();

        for pod in unbound {
            if matches!(self.role(&pod), PodState::Pending) {
                inner.enqueue(&ObjectKey::of(pod.as_ref()).to_string(), &pod);
                // The previous leader's preemptions keep their room.
                let nominated = pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
                inner.nominate(&pod, nominated.filter(|node| !node.is_empty()), self.now());
            }
        }
    }

    /// The next pod to try with the snapshot to try it against, or how long to wait for one at most.
    pub(crate) fn next(&self) -> Result<(String, Snapshot), Option<Duration>> {
        let now = self.now();
        let mut inner = self.inner.lock();
        match inner.queue.pop(now) {
            Some(key) => Ok((key, inner.snapshot.clone())),
            None => Err(inner.queue.next_due().map(|due| due.saturating_sub(now))),
        }
    }

    /// Counts a pod against its node before the binding is written. Returns how often it has been tried, and when first.
    pub(crate) fn assume(&self, key: &ObjectKey, pod: &Pod, node: &str) -> Option<(u32, Instant)> {
        let info = Arc::new(PodInfo::new(pod));
        let mut inner = self.inner.lock();
        // A pod that was deleted during its attempt has left the queue, and nothing would remove it from the node.
        let (attempts, first) = inner.queue.attempts(&key.to_string())?;
        if inner.snapshot.nominated_node(&info.uid).is_some_and(|nominated| nominated != node) {
            inner.queue.changed(self.now());
        }
        inner.assumed.insert(info.uid.clone(), key.clone());
        inner.snapshot.place(info, node);
        inner.queue.remove(&key.to_string());
        Some((attempts, self.start + first))
    }

    /// Reserves room for a pending pod on `node`, or ends its reservation.
    pub(crate) fn nominate(&self, key: &str, pod: &Pod, node: Option<&str>) {
        let mut inner = self.inner.lock();
        if inner.queue.contains(key) {
            inner.nominate(pod, node, self.now());
        }
    }

    /// The binding was rejected: the pod is tried again, if it is still there.
    pub(crate) fn forget(&self, key: &ObjectKey, pod: &Pod, present: bool) {
        let now = self.now();
        let mut inner = self.inner.lock();
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        // If the watch has shown the pod bound meanwhile, it is no longer assumed, and stays where it is.
        if inner.assumed.remove(&uid).is_none() {
            return;
        }

        // A binding may be refused for ever, so each failure must not wake every waiting pod.
        let counted_on = inner.snapshot.node_of_pod(&uid);
        inner.snapshot.remove_pod(&uid);
        inner.freed(pod, counted_on.as_deref(), now);

        if present {
            let name = key.to_string();
            let failures = inner.failed_bindings.entry(uid).or_default();
            *failures = failures.saturating_add(1);
            let failures = *failures;
            inner.enqueue(&name, pod);
            inner.queue.back_off_after(&name, failures, now);
        }
        drop(inner);
        self.wake.notify_one();
    }

    /// The pod fits nowhere, or its attempt failed.
    pub(crate) fn failed(&self, key: &str, retry: Retry) {
        let now = self.now();
        let mut inner = self.inner.lock();
        if matches!(retry, Retry::AnyPodEvent) && inner.queue.contains(key) {
            inner.awaiting_pods.insert(key.to_owned());
        } else {
            inner.awaiting_pods.remove(key);
        }

        let is_transient = matches!(retry, Retry::Backoff);
        if let Retry::Event(hint) = retry {
            inner.queue.set_hint(key, hint.map(|hint| *hint));
        }
        inner.queue.failed(key, is_transient, now);
        drop(inner);
        self.wake.notify_one();
    }

    /// Drops a key whose pod no longer needs scheduling.
    pub(crate) fn drop_key(&self, key: &str) {
        let mut inner = self.inner.lock();
        inner.queue.remove(key);
        inner.awaiting_pods.remove(key);
    }

    pub(crate) fn sizes(&self) -> Sizes {
        let inner = self.inner.lock();
        let nodes = inner.snapshot.node_count();
        let pods = inner.snapshot.pod_count();

        let mut sizes =
            Sizes { gated: inner.gated.len(), nodes, pods, assumed: inner.assumed.len(), ..Sizes::default() };
        for waiting in inner.queue.states() {
            match waiting {
                Waiting::Active => sizes.active += 1,
                Waiting::Backoff(_) => sizes.backoff += 1,
                Waiting::Change(_) => sizes.unschedulable += 1,
            }
        }
        sizes
    }
}

impl Inner {
    fn nominate(&mut self, pod: &Pod, node: Option<&str>, now: Duration) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        if self.snapshot.nominated_node(uid) != node && self.snapshot.clear_nomination(uid) {
            self.queue.changed(now);
        }
        if let Some(node) = node {
            self.snapshot.nominate(pod, node);
        }
    }

    fn enqueue(&mut self, key: &str, pod: &Pod) {
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let created = pod.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_microsecond());
        self.queue.add(key, priority, created);
    }

    fn gone(&mut self, pod: &Pod, key: &str, now: Duration) {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        self.assumed.remove(&uid);
        self.failed_bindings.remove(&uid);
        self.queue.remove(key);
        self.awaiting_pods.remove(key);

        let counted_on = self.snapshot.node_of_pod(&uid);
        self.snapshot.remove_pod(&uid);
        if self.snapshot.clear_nomination(&uid) {
            self.queue.changed(now);
        } else {
            self.freed(pod, counted_on.as_deref(), now);
        }
    }

    fn freed(&mut self, pod: &Pod, node: Option<&str>, now: Duration) {
        self.queue.observe(&ClusterEvent::of_freed_pod(&self.snapshot, pod, node), now);
    }
}

/// Whether a change of the pod may change the decision. Most of its status does not.
fn affects_scheduling(old: Option<&Pod>, new: &Pod) -> bool {
    let claims = |pod: &Pod| pod.status.as_ref().and_then(|status| status.resource_claim_statuses.clone());
    let has_own_claim =
        |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.extended_resource_claim_status.is_some());
    old.is_none_or(|old| {
        old.spec != new.spec
            || old.metadata.labels != new.metadata.labels
            || occupied(old) != occupied(new)
            || claims(old) != claims(new)
            || (has_own_claim(old) && !has_own_claim(new))
    })
}

/// Whether a bound pod's start time has changed, or the conditions that say why it terminates may have.
fn affects_preemption(old: &Pod, new: &Pod) -> bool {
    let started = |pod: &Pod| pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| time.0);
    started(old) != started(new) || new.metadata.deletion_timestamp.is_some()
}

/// Whether a change of the node may make room (upstream's `NodeAdd`, `NodeUpdate*` cluster events). Heartbeats do not.
fn may_fit_more(old: &Node, new: &Node) -> bool {
    let allocatable = |node: &Node| node.status.as_ref().and_then(|status| status.allocatable.clone());
    let features = |node: &Node| node.status.as_ref().and_then(|status| status.declared_features.clone());
    let placement = |node: &Node| {
        let spec = node.spec.as_ref();
        (spec.and_then(|spec| spec.taints.clone()), spec.and_then(|spec| spec.unschedulable))
    };
    old.metadata.labels != new.metadata.labels
        || allocatable(old) != allocatable(new)
        || features(old) != features(new)
        || placement(old) != placement(new)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use xebec_scheduler_core::Profile;

    use super::*;

    const NAME: &str = "default-scheduler";

    fn add_pod(state: &State, name: &str, cpu: &str) -> (ObjectKey, Arc<Pod>) {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        let pod =
            json!({"metadata": {"namespace": "n", "name": name, "uid": name}, "spec": {"containers": [container]}});
        let pod: Arc<Pod> = Arc::new(from_value(pod).unwrap());

        let key = ObjectKey::new("n", name);
        state.pod_changed(&Change { key: key.clone(), old: None, new: Some(pod.clone()) });
        (key, pod)
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_binding_backs_off_and_wakes_no_pod_that_cannot_fit() {
        let state = State::new(vec![NAME.to_owned()], (Duration::from_secs(1), Duration::from_secs(10)));
        let node = json!({"metadata": {"name": "a"}, "status": {"allocatable": {"cpu": "4", "pods": "10"}}});
        let node = Arc::new(from_value(node).unwrap());
        state.node_changed(&Change { key: ObjectKey::new("", "a"), old: None, new: Some(node) });

        let (_, large) = add_pod(&state, "large", "100");
        let (key, snapshot) = state.next().unwrap();
        assert_eq!(key, "n/large");
        state.failed("n/large", Retry::Event(QueueingHint::of(&Profile::named(NAME), &snapshot, &large).map(Box::new)));

        let (key, refused) = add_pod(&state, "refused", "1");
        for seconds in [1, 2, 4, 8, 10] {
            assert_eq!(state.next().unwrap().0, "n/refused");
            state.assume(&key, &refused, "a").unwrap();
            state.forget(&key, &refused, true);

            let pause = Duration::from_secs(seconds);
            assert_eq!(state.next().err(), Some(Some(pause)));
            tokio::time::advance(pause).await;
        }
    }
}
