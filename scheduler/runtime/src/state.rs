//! What the scheduler knows, fed by the caches: the snapshot, the queue, and the pods it has assumed to be bound.
//!
//! A standby keeps the snapshot current, because building it reads every pod. It queues nothing: a term begins by reading the
//! index of unbound pods.

mod informers;
mod pod_events;
mod waits;

use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_client::cache::Cache;
use xebec_client::features::FeatureWatch;
use xebec_scheduler_core::internal::{ClusterEvent, Gates, QueueingHint};
use xebec_scheduler_core::{DeviceInventory, PodInfo, SchedulingQueue, Snapshot, Waiting};

pub(crate) use self::informers::Informers;
use self::pod_events::{PodState, nominated_node};
use self::waits::Phase;

use crate::metrics::count_incoming;

/// The index of the pods without a node, which it has under this same word.
const UNBOUND: &str = "unbound";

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
    /// The latest term of leadership; cancelled once it is over.
    term: Option<CancellationToken>,
    /// Pods (by uid) placed in the snapshot whose binding the watch has not shown yet.
    assumed: HashMap<String, Phase>,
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
    Event(Option<QueueingHint>),
    /// Another pod's arrival may help it too.
    AnyPodEvent,
}

impl State {
    pub(crate) fn new(scheduler_names: Vec<String>, backoff: (Duration, Duration)) -> Arc<Self> {
        let inner = Inner {
            snapshot: Snapshot::new(),
            queue: SchedulingQueue::new(),
            term: None,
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

    /// Keeps the snapshot's gates current during a term. A change of them may help any pod.
    pub(crate) fn follow_features(self: &Arc<Self>, features: &FeatureWatch, term: CancellationToken) {
        let state = self.clone();
        features.on_change(move |gates| {
            let mut inner = state.inner.lock();
            if !term.is_cancelled() {
                inner.snapshot.set_gates(Gates::new(|gate| gates.state(gate)));
                inner.queue.changed(state.now());
            }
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

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Begins a term: drops the assumed pods of an earlier one, and enqueues all pending pods.
    pub(crate) fn restart(&self, pods: &Cache<CachedPod>, term: CancellationToken) {
        // Listed under the lock: a change that the list does not show yet is applied afterwards.
        let mut inner = self.inner.lock();
        let unbound = pods.indexed(UNBOUND, UNBOUND);
        inner.term = Some(term);

        let assumed: Vec<String> = inner.assumed.drain().map(|(uid, _)| uid).collect();
        for uid in &assumed {
            inner.snapshot.remove_pod(uid);
        }
        inner.queue = SchedulingQueue::with_backoff(self.backoff.0, self.backoff.1);
        inner.awaiting_pods.clear();
        inner.snapshot.clear_devices();
        inner.snapshot.clear_assumed_volumes();

        for pod in unbound {
            let role = self.role(&pod);
            if matches!(role, PodState::Pending) {
                inner.enqueue(&ObjectKey::of(pod.as_ref()).to_string(), &pod);
                count_incoming("UnscheduledPodAdd", "active");
            }
            // The previous leader's preemptions keep their room.
            if matches!(role, PodState::Pending | PodState::Gated) {
                inner.nominate(&pod, nominated_node(&pod), self.now());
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
    pub(crate) fn assume(&self, key: &ObjectKey, info: Arc<PodInfo>, node: &str) -> Option<(u32, Instant)> {
        let mut inner = self.inner.lock();
        // A pod that was deleted during its attempt has left the queue, and nothing would remove it from the node.
        let (attempts, first) = inner.queue.attempts(&key.to_string())?;
        if inner.snapshot.nominated_node(&info.uid).is_some_and(|nominated| nominated != node) {
            inner.queue.changed(self.now());
        }
        inner.assumed.insert(info.uid.clone(), Phase::Binding);
        inner.snapshot.place(info, node);
        inner.queue.remove(&key.to_string());
        Some((attempts, self.start + first))
    }

    /// Reserves room for a pending pod on `node`, or ends its reservation.
    pub(crate) fn nominate(&self, key: &str, pod: &CachedPod, node: Option<&str>) {
        let mut inner = self.inner.lock();
        // A pod that was deleted during its attempt would keep the room for ever. A new pod of its name has had no attempt.
        if node.is_none() || inner.queue.attempts(key).is_some() {
            inner.nominate(pod, node, self.now());
        }
    }

    /// The binding was rejected: the pod is tried again, if it is still there.
    pub(crate) fn forget(&self, key: &ObjectKey, pod: &CachedPod, present: bool) {
        let now = self.now();
        let mut inner = self.inner.lock();
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        if inner.snapshot.forget_volumes(&uid) {
            inner.queue.observe(&ClusterEvent::NoRoom, now);
            self.wake.notify_one();
        }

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
            count_incoming("ScheduleAttemptFailure", "backoff");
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
            inner.queue.set_hint(key, hint);
        }
        inner.queue.failed(key, is_transient, now);
        drop(inner);
        count_incoming("ScheduleAttemptFailure", if is_transient { "backoff" } else { "unschedulable" });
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
    fn is_leading(&self) -> bool {
        self.term.as_ref().is_some_and(|term| !term.is_cancelled())
    }

    fn nominate(&mut self, pod: &CachedPod, node: Option<&str>, now: Duration) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        if self.snapshot.nominated_node(uid) != node && self.snapshot.clear_nomination(uid) {
            self.queue.changed(now);
        }
        if let Some(node) = node {
            self.snapshot.set_nomination(pod, node);
        }
    }

    fn enqueue(&mut self, key: &str, pod: &CachedPod) {
        let priority = pod.spec.priority.unwrap_or(0);
        let created = pod.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_microsecond());
        self.queue.add(key, priority, created);
    }

    fn freed(&mut self, pod: &CachedPod, node: Option<&str>, now: Duration) {
        self.queue.observe(&ClusterEvent::of_freed_pod(&self.snapshot, pod, node), now);
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::storage::v1::VolumeAttachment;
    use serde_json::{from_value, json};
    use xebec_client::cache::Change;
    use xebec_scheduler_core::Profile;

    use super::*;

    const NAME: &str = "default-scheduler";

    fn add_pod(state: &State, name: &str, cpu: &str) -> (ObjectKey, Arc<CachedPod>) {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        let pod =
            json!({"metadata": {"namespace": "n", "name": name, "uid": name}, "spec": {"containers": [container]}});
        let pod: Arc<CachedPod> = Arc::new(from_value(pod).unwrap());

        let key = ObjectKey::new("n", name);
        state.pod_changed(&Change { key: key.clone(), old: None, new: Some(pod.clone()) });
        (key, pod)
    }

    fn standby() -> Arc<State> {
        State::new(vec![NAME.to_owned()], (Duration::from_secs(1), Duration::from_secs(10)))
    }

    /// A term in a cluster with the node `a`.
    fn leader() -> Arc<State> {
        let state = standby();
        state.restart(&Cache::fixed([]), CancellationToken::new());
        let node = json!({"metadata": {"name": "a"}, "status": {"allocatable": {"cpu": "4", "pods": "10"}}});
        let node = Arc::new(from_value(node).unwrap());
        state.node_changed(&Change { key: ObjectKey::new("", "a"), old: None, new: Some(node) });
        state
    }

    /// Adds a pod that has been tried, and waits for any event.
    fn add_unschedulable(state: &State, name: &str) -> (ObjectKey, Arc<CachedPod>) {
        let (key, pod) = add_pod(state, name, "1");
        assert_eq!(state.next().unwrap().0, key.to_string());
        state.failed(&key.to_string(), Retry::Event(None));
        (key, pod)
    }

    #[tokio::test]
    async fn pods_are_queued_only_during_a_term() {
        let state = standby();
        let (_, before) = add_pod(&state, "before", "1");
        assert_eq!(state.sizes().active, 0);

        let pods = Cache::fixed([CachedPod::clone(&before)]);
        pods.add_index(UNBOUND, |_| vec![UNBOUND.to_owned()]);
        let term = CancellationToken::new();
        state.restart(&pods, term.clone());
        add_pod(&state, "during", "1");
        assert_eq!(state.sizes().active, 2);

        term.cancel();
        add_pod(&state, "after", "1");
        assert_eq!(state.sizes().active, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_binding_backs_off_and_wakes_no_pod_that_cannot_fit() {
        let state = leader();

        let (_, large) = add_pod(&state, "large", "100");
        assert_eq!(state.next().unwrap().0, "n/large");
        state.failed("n/large", Retry::Event(QueueingHint::of(&Profile::named(NAME), Arc::new(PodInfo::of(&large)))));

        let (key, refused) = add_pod(&state, "refused", "1");
        for seconds in [1, 2, 4, 8, 10] {
            assert_eq!(state.next().unwrap().0, "n/refused");
            state.assume(&key, Arc::new(PodInfo::of(&refused)), "a").unwrap();
            state.forget(&key, &refused, true);

            let pause = Duration::from_secs(seconds);
            assert_eq!(state.next().err(), Some(Some(pause)));
            tokio::time::advance(pause).await;
        }
    }

    #[tokio::test]
    async fn another_programs_nomination_counts_also_for_a_gated_pod_and_a_late_echo_does_not() {
        for gates in [json!([]), json!([{"name": "example.com/wait"}])] {
            let state = leader();
            let version = |node: Option<&str>| -> Arc<CachedPod> {
                let metadata = json!({"namespace": "n", "name": "p", "uid": "p"});
                let spec = json!({"containers": [], "schedulingGates": gates});
                let pod = json!({"metadata": metadata, "spec": spec, "status": {"nominatedNodeName": node}});
                Arc::new(from_value(pod).unwrap())
            };
            let change = |old: Option<Arc<CachedPod>>, new| {
                state.pod_changed(&Change { key: ObjectKey::new("n", "p"), old, new: Some(version(new)) });
                state.inner.lock().snapshot.nominated_node("p").map(str::to_owned)
            };

            assert_eq!(change(None, None), None);
            assert_eq!(change(Some(version(None)), Some("a")).as_deref(), Some("a"));
            assert_eq!(change(Some(version(Some("earlier"))), None).as_deref(), Some("a"));
            assert_eq!(change(Some(version(Some("a"))), None), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_end_of_an_attachment_wakes_a_pod() {
        let state = leader();
        add_unschedulable(&state, "p");
        let key = ObjectKey::new("", "attachment");
        let attachment = Some(Arc::new(VolumeAttachment::default()));

        state.attachment_changed(&Change { key: key.clone(), old: None, new: attachment.clone() });
        state.attachment_changed(&Change { key: key.clone(), old: attachment.clone(), new: attachment.clone() });
        assert_eq!(state.sizes().unschedulable, 1);

        state.attachment_changed(&Change { key, old: attachment, new: None });
        assert_eq!(state.sizes().unschedulable, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_pod_is_either_preempted_or_bound() {
        let state = leader();
        let [first, second] = ["first", "second"].map(|name| {
            let (key, pod) = add_pod(&state, name, "1");
            state.next().unwrap();
            state.assume(&key, Arc::new(PodInfo::of(&pod)), "a").unwrap();
            state.begin_wait(&pod, &[], "a");
            pod
        });

        assert!(state.can_bind(&first, "a"));
        assert!(state.preempt_waiting("first"));
        assert!(!state.can_bind(&first, "a") && !state.end_wait(&first));

        assert!(state.end_wait(&second));
        assert!(!state.preempt_waiting("second"));

        state.forget(&ObjectKey::new("n", "first"), &first, true);
        assert!(state.preempt_waiting("first"), "it is pending again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_that_is_replaced_during_its_attempt_leaves_nothing_on_a_node() {
        let state = leader();
        let (key, old) = add_pod(&state, "p", "1");
        state.next().unwrap();

        let mut new = CachedPod::clone(&old);
        new.metadata.uid = Some("new".to_owned());
        state.pod_changed(&Change { key: key.clone(), old: Some(old.clone()), new: Some(Arc::new(new)) });

        state.nominate("n/p", &old, Some("a"));
        assert!(state.assume(&key, Arc::new(PodInfo::of(&old)), "a").is_none());
        state.failed("n/p", Retry::Event(None));

        let (next, snapshot) = state.next().unwrap();
        assert_eq!(next, "n/p");
        assert_eq!((snapshot.nominated_node("p"), snapshot.pod_count()), (None, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_of_a_nominated_pod_wakes_the_others() {
        let state = leader();
        let (key, old) = add_unschedulable(&state, "nominee");
        state.nominate("n/nominee", &old, Some("a"));
        add_unschedulable(&state, "other");
        assert_eq!(state.sizes().unschedulable, 2);

        let mut new = CachedPod::clone(&old);
        new.metadata.labels = Some([("app".to_owned(), "changed".to_owned())].into());
        state.pod_changed(&Change { key, old: Some(old), new: Some(Arc::new(new)) });

        assert_eq!(state.sizes().unschedulable, 0);
    }
}
