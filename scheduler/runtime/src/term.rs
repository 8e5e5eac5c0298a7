//! One term of leadership: pods are tried one after the other, bound side by side.

use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;
use xebec_cached_pod::CachedPod;
use xebec_client::cache::Cache;
use xebec_client::error_text::with_causes;
use xebec_client::panics::{self, Panic};
use xebec_client::{EventType, ObjectKey, Recorder, failure};
use xebec_scheduler_core::{
    ClaimProblem, ClaimStep, PodInfo, PostFilter, Preemption, Profile, Snapshot, VolumeStep,
    internal::{ClaimPlan, Decision, Preparation, QueueingHint, Unfit, profile_name},
};

use crate::bind::{self, BindError};
use crate::devices::{Devices, binding_cutoff};
use crate::metrics::{self, Metrics};
use crate::state::{Retry, State};

const COMPONENT: &str = "scheduler";
/// Bindings and status writes in flight at a time. With their Events they fit into the seats and queues of one flow.
const WRITES_MAX: usize = 128;
/// Time for which queued pods are decided in a row. The nodes then stay in the CPU's cache, and the bindings share a call to the store.
const TURN_MAX: Duration = Duration::from_millis(10);
/// Longest wait without looking at the queue.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// What a term works with.
#[derive(Clone)]
pub(crate) struct Term {
    pub(crate) state: Arc<State>,
    pub(crate) pods: Cache<CachedPod>,
    pub(crate) nodes: Cache<Node>,
    pub(crate) volumes: Cache<PersistentVolume>,
    pub(crate) devices: Devices,
    /// A client under this term's fence.
    pub(crate) client: kube::Client,
    /// Each profile, with the recorder of events in its name.
    pub(crate) profiles: Arc<[Arc<(Profile, Recorder)>]>,
    pub(crate) metrics: Arc<Metrics>,
}

/// One attempt to schedule a pod.
#[derive(Clone)]
struct Attempt {
    term: Term,
    profile: Arc<(Profile, Recorder)>,
    key: ObjectKey,
    pod: Arc<CachedPod>,
    started: Instant,
}

impl Term {
    /// Schedules until `cancel`. Writes in flight are dropped with it.
    pub(crate) async fn run(self, cancel: CancellationToken) {
        self.state.restart(&self.pods, cancel.clone());
        // A pod that waits for its volumes or devices must not hold up others. Their number is bounded by the room on the nodes.
        let mut waits = JoinSet::new();
        let mut writes = JoinSet::new();
        waits.spawn(self.devices.clone().watch());

        loop {
            while writes.try_join_next().or_else(|| waits.try_join_next()).is_some() {}
            if writes.len() >= WRITES_MAX {
                tokio::select! {
                    () = cancel.cancelled() => return,
                    _ = writes.join_next() => continue,
                }
            }
            match self.state.next() {
                Ok(first) => {
                    for (write, is_slow) in self.attempt_several(first, WRITES_MAX - writes.len(), &cancel) {
                        if is_slow { &mut waits } else { &mut writes }.spawn(write);
                    }
                    // Decisions are computation: others on this thread get their turn between them.
                    tokio::task::yield_now().await;
                }
                Err(due) => tokio::select! {
                    () = cancel.cancelled() => return,
                    () = self.state.wake.notified() => {}
                    () = tokio::time::sleep(due.unwrap_or(WAIT_MAX).min(WAIT_MAX)) => {}
                },
            }
            if cancel.is_cancelled() {
                return;
            }
        }
    }

    /// Attempts `first`, and the pods that are queued behind it, for one turn.
    fn attempt_several(
        &self,
        first: (String, Snapshot),
        pods_max: usize,
        cancel: &CancellationToken,
    ) -> Vec<(BoxFuture<'static, ()>, bool)> {
        let started = Instant::now();
        let queued = std::iter::from_fn(|| if started.elapsed() < TURN_MAX { self.state.next().ok() } else { None });

        let pods = std::iter::once(first).chain(queued).take(pods_max);
        pods.filter_map(|(name, snapshot)| self.attempt(&name, snapshot, cancel)).collect()
    }

    /// Decides about one pod, and returns the writes that are left to do, and whether they wait for volumes or devices.
    fn attempt(
        &self,
        name: &str,
        snapshot: Snapshot,
        cancel: &CancellationToken,
    ) -> Option<(BoxFuture<'static, ()>, bool)> {
        let (namespace, pod_name) = name.split_once('/')?;
        let key = ObjectKey::new(namespace, pod_name);
        let pod = self.pods.get(&key);
        let profile =
            pod.as_ref().and_then(|pod| self.profiles.iter().find(|each| each.0.name() == profile_name(&pod.spec)));
        let (Some(pod), Some(profile)) = (pod, profile.cloned()) else {
            self.state.drop_key(name);
            return None;
        };
        let attempt = Attempt { term: self.clone(), profile, key, pod, started: Instant::now() };

        let span = tracing::info_span!("scheduling_attempt", pod = name);
        match span.in_scope(|| panics::catch_sync(COMPONENT, || attempt.clone().decide(name, snapshot, cancel))) {
            Ok(decided) => {
                let (writes, is_slow) = decided?;
                let isolated = async move {
                    if let Err(panic) = panics::catch(COMPONENT, writes).await {
                        attempt.panicked(&panic);
                    }
                };
                Some((isolated.instrument(span).boxed(), is_slow))
            }
            Err(panic) => {
                attempt.panicked(&panic);
                None
            }
        }
    }
}

impl Attempt {
    fn decide(
        self,
        name: &str,
        snapshot: Snapshot,
        cancel: &CancellationToken,
    ) -> Option<(BoxFuture<'static, ()>, bool)> {
        xebec_failpoints::crash::at_object(&self.key.name, || true);

        let info = Arc::new(self.profile.0.pending(&snapshot, &self.pod));
        let allocates = self.profile.0.allocates_devices();
        if allocates && let Some(preparation) = snapshot.preparation(&info) {
            return self.prepare(name, preparation).map(|writes| (writes, false));
        }
        if allocates && let Err(problem) = snapshot.check_claims(&info) {
            if problem != ClaimProblem::NotReady {
                self.event(&self.pod, EventType::Warning, "FailedScheduling", problem.to_string());
            }
            self.term.state.failed(name, Retry::Event(None));
            return None;
        }

        // Not for `claim_plan`, which repeats a search that has succeeded. Other pods wait during a search.
        let deadline = self.profile.0.filter_timeout().map(|timeout| self.started + timeout);
        let cancel = cancel.clone();
        let is_over = move || deadline.is_some_and(|deadline| Instant::now() > deadline) || cancel.is_cancelled();
        let mut timed = snapshot.clone();
        timed.devices_mut().end_searches_when(is_over);
        timed.devices_mut().end_bindings_before(binding_cutoff(self.profile.0.binding_timeout()));

        let filtering = self.end_phase("PreFilter", "Success", self.started);
        let decision = self.profile.0.decide(&timed, &info);
        let status = if matches!(decision, Decision::Bind { .. }) { "Success" } else { "Unschedulable" };
        self.end_phase("Filter", status, filtering);
        self.term.metrics.algorithm_duration.observe(self.started.elapsed().as_secs_f64());

        match decision {
            Decision::Bind { node } => {
                let volumes = snapshot.volume_plan(&info, &node);
                let claims = if allocates { snapshot.claim_plan(&info, &node) } else { Some(ClaimPlan::default()) };
                let claims = claims.expect("the filter has found devices on this node in the same snapshot");
                let is_slow = !volumes.is_empty() || !claims.steps.is_empty() || claims.own_claim.is_some();

                // While these clones exist, a change of the original copies what it touches.
                drop((snapshot, timed));
                let history = self.term.state.assume(&self.key, info, &node)?;
                if is_slow {
                    self.term.state.begin_wait(&self.pod, &volumes, &node);
                }
                let reserved = self.term.devices.reserve(self.pod.clone(), claims);
                Some((self.bind(node, reserved, volumes, history).boxed(), is_slow))
            }
            Decision::Unfit(unfit) => {
                let Some(claim) = timed.blocking_claim(&info, &unfit) else {
                    return Some((self.unschedulable(name, info, &timed, &unfit), false));
                };

                self.term.state.failed(name, Retry::Event(None));
                self.finish("unschedulable");
                let deallocated = self.term.devices.deallocate(self.key, claim);
                let logged = deallocated.unwrap_or_else(|error| {
                    tracing::warn!(error = with_causes(&error), "failed to deallocate a ResourceClaim")
                });
                Some((logged.boxed(), true))
            }
        }
    }

    /// Leaves the pod waiting for the outcome, and returns the writes that are left to do.
    fn prepare(self, name: &str, preparation: Preparation) -> Option<BoxFuture<'static, ()>> {
        self.term.state.failed(name, Retry::Event(None));
        let claim = match preparation {
            Preparation::Wait => return None,
            Preparation::CleanUp(claim) => claim,
        };

        let cleaned = async move {
            let Err(error) = self.term.devices.clean_up(&self.pod, claim.as_deref()).await else { return };
            if !failure::is_conflict(&error) && !failure::is_not_found(&error) {
                tracing::warn!(error = with_causes(&error), "failed to delete the ResourceClaim of an earlier attempt");
            }
            self.term.state.failed(&self.key.to_string(), Retry::Backoff);
        };
        Some(cleaned.boxed())
    }

    /// Retries the pod with back-off, whether it is still queued or already assumed.
    fn panicked(&self, panic: &Panic) {
        self.finish("error");
        self.event(&self.pod, EventType::Warning, Panic::REASON, format!("{COMPONENT}: {panic}"));

        self.term.state.failed(&self.key.to_string(), Retry::Backoff);
        self.term.state.forget(&self.key, &self.pod, true);
    }

    fn finish(&self, result: &str) {
        self.term.metrics.attempt(self.profile.0.name(), result, self.started.elapsed());
    }

    /// Records a phase, and returns the start of the next.
    fn end_phase(&self, extension_point: &str, status: &str, began: Instant) -> Instant {
        let now = Instant::now();
        metrics::record_phase(extension_point, self.profile.0.name(), status, now - began);
        now
    }

    fn event(&self, pod: &CachedPod, kind: EventType, reason: &str, message: String) {
        self.profile.1.event(pod, kind, reason, message);
    }

    async fn bind(
        self,
        node: String,
        reserved: impl Future<Output = Result<Vec<ClaimStep>, BindError>>,
        volumes: Vec<VolumeStep>,
        (attempts, first_tried): (u32, Instant),
    ) {
        let Self { term, key, pod, .. } = &self;
        let bound = async {
            let claims = reserved.await?;
            if !claims.is_empty() || !volumes.is_empty() {
                self.pre_bind(&node, &claims, &volumes).await?;
            }

            let binding = Instant::now();
            let bound = bind::bind(&term.client, key, pod, &node).await;
            self.end_phase("Bind", if bound.is_ok() { "Success" } else { "Error" }, binding);
            bound.map_err(BindError::Binding)
        };

        match bound.await {
            Ok(()) => {
                self.finish("scheduled");
                term.metrics.bound(attempts, first_tried.elapsed());
                self.event(pod, EventType::Normal, "Scheduled", format!("Successfully assigned {key} to {node}"));
                tracing::info!(node, "bound pod to node");
            }
            Err(error) => {
                let gone = matches!(&error, BindError::Binding(error) if failure::is_not_found(error));
                self.finish("error");

                // Before the retry, whose binding it must not overwrite.
                if error.is_lasting() {
                    self.report_failure(&error, &node).await;
                }
                term.state.forget(key, pod, !gone);
                if !gone {
                    tracing::warn!(node, %error, "failed to bind pod");
                    self.event(pod, EventType::Warning, "FailedScheduling", format!("binding rejected: {error}"));
                }
            }
        }
    }

    /// Waits until the pod's devices and volumes are ready on `node`.
    async fn pre_bind(&self, node: &str, claims: &[ClaimStep], volumes: &[VolumeStep]) -> Result<(), BindError> {
        let Self { term, pod, .. } = self;

        // Before the volumes, which would tie the pod to this node.
        let has_conditions = claims.iter().any(ClaimStep::has_binding_conditions);
        if has_conditions {
            self.nominate_waiting(node).await;
            let message = format!("waiting for binding conditions for device on node {node}");
            self.event(pod, EventType::Normal, "BindingConditionsPending", message);
            term.devices.await_bindings(pod, node, claims, self.profile.0.binding_timeout()).await?;
        }

        bind::volumes(&term.client, volumes, node).await.map_err(BindError::Claim)?;
        if !volumes.is_empty() && !has_conditions {
            self.nominate_waiting(node).await;
        }
        let timeout = self.profile.0.volume_timeout();
        let node_if_bindable = || term.nodes.get(&ObjectKey::new("", node)).filter(|_| term.state.can_bind(pod, node));
        bind::provisioned(&term.client, &term.volumes, volumes, timeout, node_if_bindable).await?;

        if term.state.end_wait(pod) { Ok(()) } else { Err(BindError::Interrupted) }
    }

    /// Tells a cluster autoscaler, and the next leader, that the pod is about to take room on `node` (KEP-5278).
    ///
    /// It follows the writes of the claims, so that a refused one does not set and remove the nomination on each attempt.
    async fn nominate_waiting(&self, node: &str) {
        if !self.term.state.nominates_waiting_pods() {
            return;
        }

        if let Err(error) = bind::nominate(&self.term.client, &self.latest_pod(), node).await
            && !failure::is_not_found(&error)
        {
            tracing::warn!(error = with_causes(&error), "failed to set nominatedNodeName");
        }
    }

    /// Ends the pod's nomination too, unless its claims still wait for a volume on `node`.
    async fn report_failure(&self, error: &BindError, node: &str) {
        let pod = self.latest_pod();
        let keeps_node = matches!(error, BindError::ProvisioningTimeout(..))
            && pod.status.nominated_node_name.as_deref() == Some(node);

        let message = error.to_string();
        let nominated = keeps_node.then_some(node);
        if let Err(error) = bind::report(&self.term.client, &pod, "SchedulerError", &message, nominated).await {
            tracing::warn!(error = with_causes(&error), "failed to update the PodScheduled condition");
        }
    }

    /// The pod with what has been written since the attempt began, as far as the cache has it.
    fn latest_pod(&self) -> Arc<CachedPod> {
        let cached = self.term.pods.get(&self.key).filter(|cached| cached.metadata.uid == self.pod.metadata.uid);
        cached.unwrap_or_else(|| Arc::clone(&self.pod))
    }

    /// Looks for victims, updates the pod's nomination and requeues it. Returns the writes that follow from that.
    fn unschedulable(
        self,
        name: &str,
        info: Arc<PodInfo>,
        snapshot: &Snapshot,
        unfit: &Unfit,
    ) -> BoxFuture<'static, ()> {
        let term = &self.term;
        let has_timed_out = snapshot.has_timed_out(unfit);

        term.metrics.preemption_attempts.inc();
        let began = Instant::now();
        let PostFilter { preemption, nominated, displaced, message, awaits_pods, .. } =
            self.profile.0.run_post_filter(snapshot, &info, unfit);
        self.end_phase("PostFilter", if nominated.is_some() { "Success" } else { "Unschedulable" }, began);

        term.state.nominate(name, &self.pod, nominated.as_deref());
        let plugins = unfit.plugins();
        let retry = if has_timed_out {
            Retry::Backoff
        } else if awaits_pods || plugins.contains("InterPodAffinity") || plugins.contains("PodTopologySpread") {
            Retry::AnyPodEvent
        } else if nominated.is_some() {
            Retry::Event(None)
        } else {
            Retry::Event(QueueingHint::of(&self.profile.0, info))
        };

        // A preemptor's attempt lasts until its evictions are written. Tried again before that, it could choose further victims.
        let eviction = match preemption {
            Some(preemption) => Some((preemption, retry)),
            None => {
                term.state.failed(name, retry);
                None
            }
        };

        let is_error = has_timed_out || unfit.error().is_some();
        let (result, reason) = if is_error { ("error", "SchedulerError") } else { ("unschedulable", "Unschedulable") };
        self.finish(result);

        async move {
            self.event(&self.pod, EventType::Warning, "FailedScheduling", message.clone());
            if let Err(error) = bind::report(&self.term.client, &self.pod, reason, &message, nominated.as_deref()).await
                && !failure::is_not_found(&error)
            {
                tracing::warn!(error = with_causes(&error), "failed to update the PodScheduled condition");
            }
            if let Some((preemption, retry)) = eviction {
                self.displace(&displaced).await;
                let are_evicted = self.evict(&preemption).await;
                self.term.state.failed(&self.key.to_string(), if are_evicted { retry } else { Retry::Backoff });
            }
        }
        .boxed()
    }

    /// Ends the nominations of other pods, which may then preempt elsewhere.
    async fn displace(&self, nominees: &[Arc<PodInfo>]) {
        for nominee in nominees {
            let key = ObjectKey::new(&nominee.namespace, &nominee.name);
            let Some(pod) = self.term.pods.get(&key) else { continue };
            if let Err(error) = bind::clear_nomination(&self.term.client, &key, &nominee.uid).await
                && !failure::is_not_found(&error)
            {
                tracing::warn!(nominee = %key, error = with_causes(&error), "failed to clear nominatedNodeName");
            }
            self.term.state.nominate(&key.to_string(), &pod, None);
            self.term.state.wake.notify_one();
        }
    }

    /// Returns false if a victim stays.
    async fn evict(&self, preemption: &Preemption) -> bool {
        let (term, uid) = (&self.term, self.pod.metadata.uid.as_deref().unwrap_or_default());
        term.metrics.preemption_victims.observe(preemption.victims.len() as f64);

        // A victim whose eviction is refused does not spare the others, as upstream.
        let mut has_failed = false;
        for victim in preemption.victims.iter().filter(|victim| !victim.terminating) {
            let key = ObjectKey::new(&victim.namespace, &victim.name);
            if term.state.preempt_waiting(&victim.uid) {
                tracing::info!(victim = %key, node = preemption.node, "preempted pod without deleting it");
                continue;
            }

            let object = term.pods.get(&key);
            let generation = object.as_ref().and_then(|pod| pod.metadata.generation);
            match bind::evict(&term.client, &key, &victim.uid, generation, self.profile.0.name()).await {
                Ok(()) => {
                    tracing::info!(victim = %key, node = preemption.node, "preempted pod");
                    if let Some(object) = object {
                        let message = format!("Preempted by pod {uid} on node {}", preemption.node);
                        self.event(&object, EventType::Normal, "Preempted", message);
                    }
                }
                Err(error) if failure::is_not_found(&error) => {}
                Err(error) => {
                    tracing::warn!(victim = %key, error = with_causes(&error), "failed to preempt pod");
                    has_failed = true;
                }
            }
        }
        !has_failed
    }
}
