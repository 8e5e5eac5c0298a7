//! A pod's worker: observe, plan, report, act, wait; until the pod is finished.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use xebec_client::panics::{self, Panic};
use xebec_node_core::{
    actual::Actual,
    cgroup::Limits,
    labels,
    plan::{self, Action, Cause, Desired, Intent, WorkerState},
    pod, resize,
    status::{self, Inputs},
    storage_limits,
    termination::{self, Termination},
};

use super::{
    Kubelet, PodUpdate,
    probes::Probes,
    report::{Reporter, is_own},
};
use crate::{
    cgroups::PodCgroup,
    metrics,
    restart::COMPONENT,
    runtime::RuntimeError,
    volumes::{Mounts, VolumeError, sub_path},
};

/// First and longest pause after a step failed (upstream's sandbox and sync back-off in short).
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Resync period: volumes of API objects are refreshed, and an unchanged pod is synced again.
const REFRESH_PERIOD: Duration = Duration::from_secs(60);

/// Pause before a pod's cgroup limits are written again after a failure.
const CGROUP_RETRY: Duration = Duration::from_secs(5);

/// Time between two measurements of a pod that has a limit of local storage.
const STORAGE_PERIOD: Duration = Duration::from_secs(10);
/// Grace of a sidecar whose turn comes after the pod's grace period (upstream's `minimumGracePeriodInSeconds`).
const GRACE_LEFT_SECONDS_MIN: i64 = 2;

/// A worker, seen from outside.
pub(super) struct Handle {
    updates: watch::Sender<PodUpdate>,
    wake: Arc<Notify>,
    status: Arc<ArcSwapOption<PodStatus>>,
    termination: watch::Sender<Option<Termination>>,
    finished: watch::Receiver<bool>,
    status_written: watch::Receiver<bool>,
    _stop: tokio_util::sync::DropGuard,
}

impl Handle {
    pub(super) fn send(&self, update: PodUpdate) {
        self.updates.send_replace(update);
    }

    pub(super) fn is_gone(&self) -> bool {
        self.updates.borrow().gone
    }

    /// Orders the pod to end, and returns whether it has.
    pub(super) fn terminate(&self, termination: Termination) -> watch::Receiver<bool> {
        self.termination.send_replace(Some(termination));
        self.wake();
        self.finished.clone()
    }

    pub(super) fn is_terminated(&self) -> bool {
        self.termination.borrow().is_some()
    }

    pub(super) fn status_written(&self) -> impl Future<Output = ()> + use<> {
        let mut written = self.status_written.clone();
        async move { drop(written.wait_for(|is_written| *is_written).await) }
    }

    pub(super) fn wake(&self) {
        self.wake.notify_one();
    }

    /// As [`Self::pod`], but of the status only the phase and whether it has started are sure to be current. That nearly
    /// always spares the copy.
    pub(super) fn pod_for_admission(&self) -> Arc<Pod> {
        let (pod, own) = (self.updates.borrow().pod.clone(), self.status.load_full());
        let summary = |status: &PodStatus| (status.phase.clone(), status.start_time.is_some());
        if own.is_none_or(|own| Some(summary(&own)) == pod.status.as_ref().map(summary)) { pod } else { self.pod() }
    }

    /// The pod, with the status this kubelet last computed.
    pub(super) fn pod(&self) -> Arc<Pod> {
        let pod = self.updates.borrow().pod.clone();
        match self.status.load_full() {
            Some(status) => Arc::new(Pod { status: Some((*status).clone()), ..(*pod).clone() }),
            None => pod,
        }
    }
}

/// Why a step of a worker failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Panic(#[from] Panic),
}

pub(super) struct Worker {
    pub(super) kubelet: Arc<Kubelet>,
    pub(super) uid: String,
    pub(super) updates: watch::Receiver<PodUpdate>,
    pub(super) termination: watch::Receiver<Option<Termination>>,
    pub(super) wake: Arc<Notify>,
    pub(super) knowledge: Arc<Mutex<WorkerState>>,
    pub(super) mounts: Option<Mounts>,
    reporter: Reporter,
    probes: Probes,
    /// The status that was last computed.
    published: Arc<ArcSwapOption<PodStatus>>,
    refreshed_at: Instant,
    /// When the pod's local storage is measured next.
    storage_due: Instant,
    /// When the grace period of a terminating pod ends; all its containers share it.
    grace_ends: Option<Instant>,
    failures: u32,
    /// Whether it was decided that the pod may run here, or not.
    admission_done: bool,
    /// True once its containers have stopped and its volumes are gone.
    finished: watch::Sender<bool>,
    /// The last step stopped a container in order to replace it.
    replacing: bool,
    /// Back-offs that have an Event already, by container and restart count.
    told: BTreeSet<(String, i32)>,
}

enum Next {
    Again,
    Wait(Option<Timestamp>),
    Done,
}

pub(super) fn spawn(kubelet: Arc<Kubelet>, uid: String, update: PodUpdate, stop: CancellationToken) -> Handle {
    let wake = Arc::new(Notify::new());
    let knowledge = Arc::new(Mutex::new(WorkerState::default()));
    // A static pod's status goes to its mirror pod.
    let client = kubelet.parts.client.clone().filter(|_| !labels::is_static_uid(&uid));
    let reporter = Reporter::spawn(client, &update.pod, stop.clone());
    let (termination, finished) = (watch::Sender::new(None), watch::Sender::new(false));
    let (is_finished, status_written) = (finished.subscribe(), reporter.is_idle.subscribe());
    let (sender, updates) = watch::channel(update);
    let published = Arc::new(ArcSwapOption::empty());
    let worker = Worker {
        probes: Probes::new(kubelet.clone(), knowledge.clone(), wake.clone()),
        kubelet,
        uid,
        updates,
        wake: wake.clone(),
        knowledge,
        mounts: None,
        reporter,
        published: published.clone(),
        refreshed_at: Instant::now(),
        storage_due: Instant::now(),
        grace_ends: None,
        failures: 0,
        admission_done: false,
        finished,
        termination: termination.subscribe(),
        replacing: false,
        told: BTreeSet::new(),
    };
    let token = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = token.cancelled() => {}
            () = worker.run() => {}
        }
    });
    Handle {
        updates: sender,
        wake,
        status: published,
        termination,
        finished: is_finished,
        status_written,
        _stop: stop.drop_guard(),
    }
}

impl Worker {
    async fn run(mut self) {
        self.probes.resume(&self.updates.borrow().pod);
        let mut pending_since = (pod::phase(&self.updates.borrow().pod) != "Running").then(Instant::now);
        loop {
            let timer = metrics::POD_WORKER.start(&[("operation_type", "sync")]);
            let stepped =
                panics::catch(COMPONENT, Box::pin(self.step())).await.unwrap_or_else(|panic| Err(panic.into()));
            drop(timer);
            let is_running =
                self.published.load().as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
            if let Some(since) = pending_since.take_if(|_| is_running) {
                metrics::POD_START.observe(&[], since.elapsed().as_secs_f64());
            }
            let next = match stepped {
                Ok(next) => {
                    self.failures = 0;
                    next
                }
                Err(error) => {
                    self.report_failure(&error);
                    Next::Wait(Some(self.retry_at()))
                }
            };
            match next {
                Next::Again => {}
                Next::Wait(until) => self.wait(until).await,
                Next::Done => break,
            }
        }
        self.kubelet.forget(&self.uid);
    }

    fn report_failure(&self, error: &StepError) {
        let pod = self.updates.borrow().pod.clone();
        let (name, namespace) = (pod::name(&pod), pod::namespace(&pod));
        tracing::warn!(pod = name, namespace, %error, "failed to sync pod; retrying");
        let reason = match error {
            StepError::Runtime(_) => "FailedCreatePodSandBox",
            StepError::Volume(_) => "FailedMount",
            StepError::Panic(_) => Panic::REASON,
        };
        self.kubelet.event(&pod, None, true, reason, error.to_string());
    }

    fn retry_at(&mut self) -> Timestamp {
        let pause = RETRY_FIRST.saturating_mul(1 << self.failures.min(10)).min(RETRY_MAX);
        self.failures += 1;
        self.now().checked_add(pause).unwrap_or(Timestamp::MAX)
    }

    pub(super) fn now(&self) -> Timestamp {
        self.kubelet.parts.clock.now()
    }

    async fn wait(&mut self, until: Option<Timestamp>) {
        let now = self.now();
        let named = until.and_then(|until| Duration::try_from(until.duration_since(now)).ok()).unwrap_or_default();
        let pause = if until.is_some() { named.min(REFRESH_PERIOD) } else { REFRESH_PERIOD };
        tokio::select! {
            changed = self.updates.changed() => {
                if changed.is_err() {
                    // The kubelet has dropped this worker, so no update can follow.
                    std::future::pending::<()>().await;
                }
            }
            () = self.wake.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }

    /// The pod with the newest status of our own and the conditions of others.
    fn pod_with_status(&self, update: &PodUpdate) -> Pod {
        let mut pod = (*update.pod).clone();
        if update.gone && pod.metadata.deletion_timestamp.is_none() {
            // Deleted without a grace period in its object: that of its spec applies.
            pod.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(self.now()));
        }
        if let Some(own) = self.published.load_full() {
            let mut foreign = pod.status.take().unwrap_or_default().conditions.unwrap_or_default();
            let mut merged = (*own).clone();
            let conditions = merged.conditions.get_or_insert_default();
            conditions.retain(is_own);
            foreign.retain(|condition| !is_own(condition) && conditions.iter().all(|own| own.type_ != condition.type_));
            conditions.extend(foreign);
            pod.status = Some(merged);
        }
        pod
    }

    async fn step(&mut self) -> Result<Next, StepError> {
        let update = self.updates.borrow_and_update().clone();
        let ordered = self.termination.borrow_and_update().clone();
        ordered.iter().for_each(|termination| self.begin_termination(&update, termination));
        let pod = self.pod_with_status(&update);
        self.kubelet.detected().await?;
        let actual = self.kubelet.observe(&pod).await?;
        let refusal = if self.admission_done { None } else { self.kubelet.admit(&pod, &actual).await };
        // Only now: a panic in admission must not admit the pod.
        self.admission_done = true;
        if let Some(refusal) = refusal {
            self.kubelet.event(&pod, None, true, refusal.reason, refusal.message.to_owned());
            let status = super::admit::refused(&pod, &refusal);
            self.reporter.send(status.clone(), &update.pod);
            self.published.store(Some(Arc::new(status)));
            return Ok(Next::Again);
        }
        let now = self.now();
        let intent = self.with_remaining_grace(match (plan::intent(&pod, &actual, now), ordered) {
            (Intent::Terminate { cause, grace_seconds }, Some(ordered)) => {
                let limit = if cause == Cause::Deleted { grace_seconds } else { i64::MAX };
                Intent::Terminate { cause, grace_seconds: ordered.grace_seconds(&pod).min(limit) }
            }
            (intent, _) => intent,
        });
        let mut knowledge = self.knowledge.lock().clone();
        if resize::is_due(&pod, &actual, &knowledge) {
            knowledge.resize_refused = self.kubelet.refuse_resize(&pod);
        }
        let actions = plan::plan(&Desired { pod: &pod, intent, now }, &actual, &knowledge);
        // Upstream stops and starts a replaced container in one sync, so the pod is never reported as not ready in between.
        let starts = actions.iter().any(|action| matches!(action, Action::StartContainer { .. }));
        let mid_replacement = std::mem::replace(&mut self.replacing, actions.iter().any(replaces)) && starts;
        if !(*self.finished.borrow() || mid_replacement || is_settled(&pod, &actual)) {
            let computed = self.publish_status(&pod, intent, &actual, &knowledge).await?;
            self.record_back_offs(&pod, &computed);
        }
        self.probes.sync(&pod, &actual, intent);
        if actions.contains(&Action::Finish) {
            return self.finish(&update, &pod, intent, &actions).await;
        }
        let mut actions = actions;
        if intent == Intent::Run
            && let Err(error) = self.limit_pod(&pod, &actual, &knowledge).await
        {
            // A running pod is not held up: its memory limit may be below its usage for now.
            if actual.sandbox().is_none() {
                return Err(RuntimeError::Failed(error.to_string()).into());
            }
            self.kubelet.event(&pod, None, true, "FailedUpdatePodCgroup", error.to_string());
            actions.extend(now.checked_add(CGROUP_RETRY).ok().map(Action::WakeAt));
        }
        if intent == Intent::Run && storage_limits::exist(&pod) && !pod::is_critical(&pod) {
            if let Some(eviction) = self.exceeded_storage(&pod).await {
                self.begin_termination(&update, &eviction);
                return Ok(Next::Again);
            }
            actions.extend(now.checked_add(STORAGE_PERIOD).ok().map(Action::WakeAt));
        }
        self.act(&pod, intent, &actual, actions, now).await
    }

    /// The intent with what is left of its grace period, in whole seconds rounded up.
    fn with_remaining_grace(&mut self, intent: Intent) -> Intent {
        let Intent::Terminate { cause, grace_seconds } = intent else { return intent };
        let now = Instant::now();
        let asked = now + Duration::from_secs(u32::try_from(grace_seconds.max(0)).unwrap_or(u32::MAX).into());
        let ends = *self.grace_ends.insert(self.grace_ends.map_or(asked, |earlier| earlier.min(asked)));
        let left = i64::try_from((ends - now).as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        Intent::Terminate { cause, grace_seconds: left.max(GRACE_LEFT_SECONDS_MIN.min(grace_seconds)) }
    }

    /// Computes the pod's status, and hands it to the reporter and to the rest of the kubelet.
    async fn publish_status(
        &self,
        pod: &Pod,
        intent: Intent,
        actual: &Actual,
        knowledge: &WorkerState,
    ) -> Result<PodStatus, RuntimeError> {
        let (host, now) = (&self.kubelet.detected().await?.host, self.now());
        let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
        let computed = status::pod_status(&Inputs { pod, intent, actual, knowledge, host, now });
        let update = self.updates.borrow().clone();
        if !update.gone {
            self.reporter.send(computed.clone(), &update.pod);
        }
        self.published.store(Some(Arc::new(computed.clone())));
        Ok(computed)
    }

    /// Keeps the status current while containers stop, which may take the whole grace period. Never returns.
    pub(super) async fn report_while_stopping(&self, intent: Intent) {
        loop {
            self.wake.notified().await;
            let pod = self.pod_with_status(&self.updates.borrow());
            let Ok(actual) = self.kubelet.observe(&pod).await else { continue };
            let knowledge = self.knowledge.lock().clone();
            if intent != Intent::Run && !actual.is_stopped() {
                // A failure shows again in the step that follows the kills.
                self.publish_status(&pod, intent, &actual, &knowledge).await.ok();
            }
        }
    }

    /// Records the order in the pod's status, which makes every later plan end the pod.
    fn begin_termination(&self, update: &PodUpdate, termination: &Termination) {
        let pod = self.pod_with_status(update);
        if !pod::has_ended(&pod) && !termination::is_recorded(&pod) {
            self.kubelet.event(&pod, None, true, termination.reason, termination.message.clone());
            let mut status = pod.status.unwrap_or_default();
            termination.record(&mut status, self.now());
            self.published.store(Some(Arc::new(status)));
        }
    }

    /// The pod's eviction, if it is time to measure its local storage and that exceeds a limit.
    async fn exceeded_storage(&mut self, pod: &Pod) -> Option<Termination> {
        self.mounts.as_ref().filter(|_| Instant::now() >= self.storage_due)?;
        self.storage_due = Instant::now() + STORAGE_PERIOD / 2;
        self.kubelet.exceeded_storage(pod).await
    }

    /// Brings the pod's cgroup in line: it grows before its containers do, and shrinks after them.
    async fn limit_pod(&self, pod: &Pod, actual: &Actual, knowledge: &WorkerState) -> std::io::Result<()> {
        let Some(cgroups) = self.kubelet.cgroups() else { return Ok(()) };
        let of = |pod: &Pod| Limits::of_pod(pod, cgroups.options.pod_pids);
        let running = of(&resize::as_running(pod, actual, knowledge));
        let limits = if knowledge.resize_refused.is_some() { running } else { running.widened(of(pod)) };
        cgroups.apply(PodCgroup { uid: &self.uid, qos_class: pod::qos_class(pod), limits }).await
    }

    /// Records one Event for each back-off.
    fn record_back_offs(&mut self, pod: &Pod, status: &PodStatus) {
        let lists = [&status.container_statuses, &status.init_container_statuses];
        for container in lists.into_iter().flatten().flatten() {
            let waiting = container.state.as_ref().and_then(|state| state.waiting.as_ref());
            if waiting.and_then(|waiting| waiting.reason.as_deref()) != Some("CrashLoopBackOff") {
                continue;
            }
            if self.told.insert((container.name.clone(), container.restart_count)) {
                let message = status::back_off_event(pod, &container.name);
                self.kubelet.event(pod, Some(&container.name), true, "BackOff", message);
            }
        }
    }

    async fn act(
        &mut self,
        pod: &Pod,
        intent: Intent,
        actual: &Actual,
        actions: Vec<Action>,
        now: Timestamp,
    ) -> Result<Next, StepError> {
        let mut wake_at: Option<Timestamp> = None;
        let mut acted = false;
        let (kills, others): (Vec<_>, Vec<_>) =
            actions.into_iter().partition(|action| matches!(action, Action::KillContainer { .. }));
        if !kills.is_empty() {
            self.kill_all(pod, intent, actual, kills).await?;
            acted = true;
        }
        for action in others {
            match action {
                Action::WakeAt(time) => wake_at = Some(wake_at.map_or(time, |earlier| earlier.min(time))),
                action => match self.do_one(pod, actual, action, now).await? {
                    None => acted = true,
                    Some(retry) => wake_at = Some(wake_at.map_or(retry, |earlier| earlier.min(retry))),
                },
            }
        }
        if acted {
            return Ok(Next::Again);
        }
        self.refresh(pod, actual).await?;
        Ok(Next::Wait(wake_at))
    }

    async fn refresh(&mut self, pod: &Pod, actual: &Actual) -> Result<(), StepError> {
        if self.refreshed_at.elapsed() >= REFRESH_PERIOD || (self.mounts.is_none() && actual.alive().next().is_some()) {
            self.refreshed_at = Instant::now();
            self.mount(pod, actual).await?;
        }
        Ok(())
    }

    /// Brings the pod's volumes in place, or up to date.
    pub(super) async fn mount(&mut self, pod: &Pod, actual: &Actual) -> Result<(), StepError> {
        let parts = &self.kubelet.parts;
        let ips = actual.sandbox().map(|sandbox| sandbox.ips.clone()).unwrap_or_default();
        let objects = parts.objects.objects(pod).await.map_err(VolumeError::Objects)?;
        let tokens = parts.objects.tokens(pod).await.map_err(VolumeError::Objects)?;
        let facts = parts.settings.facts(ips);
        let mounts =
            metrics::storage_operation("volume_mount", parts.volumes.mount(pod, &objects, &tokens, &facts)).await?;
        self.kubelet.mounts.lock().insert(self.uid.clone(), mounts.clone());
        self.mounts = Some(mounts);
        Ok(())
    }

    async fn finish(
        &mut self,
        update: &PodUpdate,
        pod: &Pod,
        intent: Intent,
        actions: &[Action],
    ) -> Result<Next, StepError> {
        let deleted = matches!(intent, Intent::Terminate { cause: Cause::Deleted, .. });
        if !*self.finished.borrow() {
            let pinned = self.kubelet.parts.settings.sub_paths_dir(&self.uid);
            sub_path::unpin_all(&pinned)
                .map_err(|source| VolumeError::File { volume: pinned.display().to_string(), source })?;
            metrics::storage_operation("volume_unmount", self.kubelet.parts.volumes.unmount(pod)).await?;
            if let Some(cgroups) = self.kubelet.cgroups()
                && let Err(error) = cgroups.remove(&self.uid).await
            {
                tracing::warn!(pod = pod::name(pod), %error, "failed to remove a pod's cgroup");
            }
            self.mounts = None;
            self.kubelet.mounts.lock().remove(&self.uid);
            self.kubelet.options.device_plugins.iter().for_each(|devices| devices.release(|uid| uid == self.uid));
        }
        if !deleted && !pod::is_evicted(pod) {
            self.finished.send_replace(true);
            return Ok(Next::Wait(None));
        }
        for action in actions {
            match action {
                Action::RemoveContainer { id } => self.kubelet.parts.runtime.remove_container(id).await?,
                Action::RemoveSandbox { id } => self.kubelet.parts.runtime.remove_sandbox(id).await?,
                _ => {}
            }
        }
        self.kubelet.remove_pod_files(pod);
        self.finished.send_replace(true);
        if !deleted {
            return Ok(Next::Wait(None));
        }
        if !update.gone {
            self.reporter.delete().await;
        }
        Ok(Next::Done)
    }
}

/// Whether the pod is terminal in the API server; containers that were removed since must not change that.
fn is_settled(pod: &Pod, actual: &Actual) -> bool {
    matches!(pod::phase(pod), "Succeeded" | "Failed") && actual.is_stopped()
}

fn replaces(action: &Action) -> bool {
    matches!(action, Action::KillContainer { reason: plan::KillReason::SpecChanged | plan::KillReason::Resized, .. })
}
