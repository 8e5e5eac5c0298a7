//! The pod worker: one task for each pod, which syncs it until it is deleted.
//!
//! A step observes the pod and the container runtime, plans, publishes the status, and acts. The worker then steps
//! again, or waits for an update, a wake-up or a timer, at most the resync period. A pod is admitted once, runs,
//! terminates, and is finished: its devices, claims, volumes and cgroup are released. Only a deleted pod's worker
//! exits.
//!
//! - Every step plans from a fresh observation, so an error or a panic needs no recovery but a retry with backoff.
//! - The admission turn is given up only after the decision, so that a failure or a panic does not admit the pod.
//! - No status is published between the stop and the start of a replaced container, or the pod would appear unready.
//! - Volumes are synced while any container runs, also during termination, so that its tokens stay valid.
//! - A finished pod keeps its containers and logs until it is deleted or evicted.
//! - The worker deletes the API object last, so that a graceful deletion completes only when the resources are free.

use std::{io, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OnceCell, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, Span};
use xebec_api::typed::enums::PodPhase;
use xebec_client::{
    EventType,
    panics::{self, Panic},
};
use xebec_node_core::{
    actual::Actual,
    labels,
    plan::{self, Action, Cause, Desired, Intent, KillReason, WorkerState},
    pod,
    runtime_features::RuntimeFeatures,
    status::Details,
    storage_limits,
    termination::Termination,
};

use super::{
    Handle, Kubelet, PodUpdate, admit::Turn, pod_volumes::PodVolumes, probes::Probes, report::Reporter,
    resize::Resources, start::Starts, stop::Stops,
};
use crate::{dra::DraError, metrics, restart::COMPONENT, runtime::RuntimeError, volumes::VolumeError};

/// First and longest pause after a step failed (upstream's sandbox and sync back-off in short).
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Pause before a pod's cgroup limits are written again after a failure.
const CGROUP_RETRY: Duration = Duration::from_secs(5);
/// Time between two measurements of a pod that has a limit of local storage.
const STORAGE_PERIOD: Duration = Duration::from_secs(10);

/// Why a step of a worker failed, by the Event that reports it.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("Failed to create pod sandbox: {0}")]
    Sandbox(RuntimeError),
    #[error("network is not ready: {0}")]
    Network(String),
    #[error("Failed to prepare dynamic resources: {0}")]
    PrepareClaims(DraError),
    #[error("Failed to unprepare dynamic resources: {0}")]
    UnprepareClaims(DraError),
    #[error("error killing pod: {0}")]
    Kill(RuntimeError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("failed to write the pod's files: {0}")]
    Files(#[from] io::Error),
    #[error(transparent)]
    Panic(#[from] Panic),
}

/// What one pass of the loop works from.
pub(super) struct Step {
    /// With its allocated resources, and its newest status.
    pub(super) pod: Arc<Pod>,
    pub(super) actual: Actual,
    pub(super) intent: Intent,
    pub(super) now: Timestamp,
}

/// The locks are for the actions of one step, which run beside each other and beside its status updates.
pub(super) struct Worker {
    pub(super) kubelet: Arc<Kubelet>,
    pub(super) uid: String,
    pub(super) first_seen: Timestamp,
    pub(super) updates: watch::Receiver<PodUpdate>,
    pub(super) termination: watch::Receiver<Option<Termination>>,
    pub(super) wake: Arc<Notify>,
    pub(super) state: Arc<Mutex<WorkerState>>,
    pub(super) details: Mutex<Details>,
    pub(super) features: RuntimeFeatures,
    /// The runtime handler, once it has been looked up.
    pub(super) handler: OnceCell<String>,
    pub(super) volumes: PodVolumes,
    pub(super) probes: Mutex<Probes>,
    pub(super) starts: Mutex<Starts>,
    pub(super) stops: Mutex<Stops>,
    pub(super) resources: Resources,
    pub(super) reporter: Reporter,
    /// The status that was last computed.
    pub(super) published: Arc<ArcSwapOption<PodStatus>>,
    /// When the pod's local storage is measured next.
    storage_due: Instant,
    failures: u32,
    /// Held until it is decided whether the pod may run here.
    admission: Option<Turn>,
    /// True once its containers have stopped and its volumes are gone.
    finished: watch::Sender<bool>,
    /// The last step stopped a container in order to replace it.
    replacing: bool,
}

pub(super) enum Next {
    Again,
    Wait(Option<Timestamp>),
    Done,
}

pub(super) fn spawn(kubelet: Arc<Kubelet>, uid: String, update: PodUpdate, stop: CancellationToken) -> Handle {
    // A static pod's status goes to its mirror pod.
    let client = if labels::is_static_uid(&uid) { None } else { kubelet.settings.client.clone() };
    let reporter = Reporter::spawn(client, &update.pod, stop.clone());
    let finished = watch::Sender::new(false);
    let handle = Handle {
        updates: watch::Sender::new(update),
        wake: Arc::default(),
        status: Arc::default(),
        termination: watch::Sender::new(None),
        finished: finished.subscribe(),
        status_written: reporter.is_idle.subscribe(),
        _stop: stop.clone().drop_guard(),
    };

    let state = Arc::<Mutex<WorkerState>>::default();
    let worker = Worker {
        uid,
        first_seen: kubelet.settings.clock.now(),
        updates: handle.updates.subscribe(),
        termination: handle.termination.subscribe(),
        wake: handle.wake.clone(),
        details: Mutex::default(),
        features: RuntimeFeatures::default(),
        handler: OnceCell::new(),
        volumes: PodVolumes::new(kubelet.clone(), handle.wake.clone()),
        probes: Mutex::new(Probes::new(kubelet.clone(), state.clone(), handle.wake.clone())),
        starts: Mutex::default(),
        stops: Mutex::default(),
        resources: Resources::new(&kubelet),
        reporter,
        published: handle.status.clone(),
        storage_due: Instant::now(),
        failures: 0,
        admission: Some(Turn::take(&kubelet)),
        finished,
        replacing: false,
        state,
        kubelet,
    };

    tokio::spawn(stop.run_until_cancelled_owned(Box::pin(worker.run())));
    handle
}

impl Worker {
    async fn run(mut self) {
        self.probes.lock().resume(&self.updates.borrow().pod);
        let mut pending_since =
            (PodPhase::of(&self.updates.borrow().pod) != Some(PodPhase::Running)).then(Instant::now);

        loop {
            let timer = metrics::POD_WORKER.start(&[("operation_type", "sync")]);
            let span = self.span();
            let trace = crate::traces::pod_sync(&self.updates.borrow().pod, &self.uid);
            let caught = trace.scope(panics::catch(COMPONENT, Box::pin(self.step()))).instrument(span).await;
            let stepped = caught.unwrap_or_else(|panic| Err(panic.into()));
            trace.end(stepped.as_ref().err());
            drop(timer);

            let is_running = self
                .published
                .load()
                .as_ref()
                .is_some_and(|status| status.phase.as_deref() == Some(PodPhase::Running.as_str()));
            if let Some(since) = pending_since.take_if(|_| is_running) {
                metrics::POD_START.observe(&[], since.elapsed().as_secs_f64());
            }

            self.failures = if stepped.is_ok() { 0 } else { self.failures.saturating_add(1) };
            match stepped {
                Ok(Next::Again) => {}
                Ok(Next::Wait(None)) => self.wait(self.kubelet.settings.resync_period).await,
                Ok(Next::Wait(Some(until))) => {
                    self.wait(until.duration_since(self.now()).try_into().unwrap_or_default()).await
                }
                Ok(Next::Done) => break,
                Err(error) => {
                    self.report_failure(&error);
                    self.wait(RETRY_FIRST.saturating_mul(2_u32.saturating_pow(self.failures - 1)).min(RETRY_MAX)).await;
                }
            }
        }

        self.kubelet.forget(&self.uid);
    }

    fn span(&self) -> Span {
        let pod = self.updates.borrow().pod.clone();
        tracing::info_span!("pod_sync", namespace = pod::namespace(&pod), pod = pod::name(&pod), uid = %self.uid)
    }

    fn report_failure(&self, error: &StepError) {
        let pod = self.updates.borrow().pod.clone();
        tracing::warn!(pod = pod::name(&pod), namespace = pod::namespace(&pod), %error, "failed to sync pod; retrying");

        let reason = match error {
            // The Node reports a runtime that is down; its pods run on.
            StepError::Runtime(_) => return,
            StepError::Sandbox(_) => "FailedCreatePodSandBox",
            StepError::Network(_) => "NetworkNotReady",
            StepError::PrepareClaims(_) => "FailedPrepareDynamicResources",
            StepError::UnprepareClaims(_) => "FailedUnprepareDynamicResources",
            StepError::Kill(_) => "FailedKillPod",
            StepError::Volume(_) => "FailedMount",
            StepError::Files(_) => "Failed",
            StepError::Panic(_) => Panic::REASON,
        };
        self.kubelet.event(&pod, None, EventType::Warning, reason, error.to_string());
    }

    pub(super) fn now(&self) -> Timestamp {
        self.kubelet.settings.clock.now()
    }

    async fn wait(&mut self, pause: Duration) {
        let depends_on_others = self.depends_on_other_pods();
        tokio::select! {
            Ok(()) = self.updates.changed() => {}
            Ok(()) = self.resources.changes.changed(), if depends_on_others => {}
            () = self.wake.notified() => {}
            () = tokio::time::sleep(pause.min(self.kubelet.settings.resync_period)) => {}
        }
    }

    async fn step(&mut self) -> Result<Next, StepError> {
        let step = self.observe().await?;
        let desired = Desired { pod: &step.pod, intent: step.intent, now: step.now };
        let mut actions = plan::plan(&desired, &step.actual, &self.state.lock());

        // Upstream stops and starts a replaced container in one sync, so the pod is never reported as not ready in between.
        let starts = actions.iter().any(|action| matches!(action, Action::StartContainer { .. }));
        let is_mid_replacement = std::mem::replace(&mut self.replacing, actions.iter().any(replaces)) && starts;
        if !is_mid_replacement {
            self.publish_status(&step.pod, step.intent, &step.actual);
        }
        self.probes.lock().sync(&step.pod, &step.actual, step.intent);
        if actions.contains(&Action::Finish) {
            return self.finish(&step, &actions).await;
        }

        // Tokens and ConfigMaps stay current for as long as a container runs.
        if step.intent == Intent::Run || step.actual.alive().next().is_some() {
            let host = self.kubelet.host;
            host.sync_volumes(self, &step)?;
        }

        if step.intent == Intent::Run {
            if let Some(eviction) = self.exceeded_storage(&step, &mut actions).await {
                self.begin_termination(&eviction);
                return Ok(Next::Again);
            }

            match self.enforce_allocation(&step).await {
                Ok(()) => {}
                Err(error) if step.actual.sandboxes.is_empty() => return Err(StepError::Sandbox(error)),
                // A running pod is not held up: its memory limit may be below its usage for now.
                Err(error) => {
                    self.kubelet.event(&step.pod, None, EventType::Warning, "FailedUpdatePodCgroup", error.to_string());
                    actions.extend(step.now.checked_add(CGROUP_RETRY).ok().map(Action::WakeAt));
                }
            }
        }

        self.act(&step, actions).await
    }

    /// Reads the pod and the runtime, and decides on the pod's admission and resources.
    async fn observe(&mut self) -> Result<Step, StepError> {
        self.updates.mark_unchanged();
        self.resources.changes.mark_unchanged();
        let ordered = self.termination.borrow_and_update().clone();
        if let Some(termination) = &ordered {
            self.begin_termination(termination);
        }

        let mut pod = self.current_pod();
        self.kubelet.detected().await?;
        let actual = self.kubelet.observe(&pod).await?;
        if pod.spec.is_none() {
            pod.spec = Some(self.kubelet.orphan_spec(&actual).await?);
        }

        if let Some(turn) = &self.admission {
            self.features = self.kubelet.settings.runtime.features().await?;
            turn.wait().await;
            self.admit(&mut pod, &actual).await?;
            self.load_superseded(&pod);
            // Only now: a panic in admission must not admit the pod.
            self.admission = None;
        }
        self.update_details(&pod, &actual).await;

        let now = self.now();
        let mut intent = plan::intent(&pod, &actual, &self.state.lock(), now);
        if let (Intent::Terminate { cause, grace_seconds }, Some(ordered)) = (&mut intent, ordered) {
            let limit = if *cause == Cause::Deleted { *grace_seconds } else { i64::MAX };
            *grace_seconds = ordered.grace_seconds(&pod).min(limit);
        }
        if intent == Intent::Run {
            self.begin_restart_all(&pod, &actual);
        }
        Ok(Step { pod: Arc::new(self.allocate(pod, intent)?), actual, intent, now })
    }

    /// The pod's eviction, if it is time to measure its local storage and that exceeds a limit.
    async fn exceeded_storage(&mut self, step: &Step, actions: &mut Vec<Action>) -> Option<Termination> {
        if !storage_limits::exist(&step.pod) || pod::is_critical(&step.pod) {
            return None;
        }
        actions.extend(step.now.checked_add(STORAGE_PERIOD).ok().map(Action::WakeAt));
        if step.actual.containers.is_empty() || Instant::now() < self.storage_due {
            return None;
        }
        self.storage_due = Instant::now() + STORAGE_PERIOD / 2;
        self.kubelet.exceeded_storage(&step.pod).await
    }

    async fn finish(&mut self, step: &Step, actions: &[Action]) -> Result<Next, StepError> {
        if !*self.finished.borrow() {
            self.release(&step.pod).await?;
        }

        let is_deleted = matches!(step.intent, Intent::Terminate { cause: Cause::Deleted, .. });
        if is_deleted || pod::is_evicted(&step.pod) {
            for action in actions {
                self.do_one(step, action.clone()).await?;
            }
            self.kubelet.host.remove_pod_files(&self.kubelet, &self.uid).await;
        }
        self.finished.send_replace(true);
        if !is_deleted {
            return Ok(Next::Wait(None));
        }

        if !self.updates.borrow().gone {
            self.reporter.delete().await;
        }
        Ok(Next::Done)
    }

    /// Frees all that a stopped pod has but its containers and logs. Claims and volumes come last: a driver may be away.
    async fn release(&mut self, pod: &Pod) -> Result<(), StepError> {
        let kubelet = &self.kubelet;
        if let Some(devices) = &kubelet.settings.device_plugins {
            devices.release(|uid| uid == self.uid);
        }
        // A full disk must not keep the volumes that fill it.
        let saved = kubelet.settings.allocations.update(|all| all.release(&self.uid));
        kubelet.resources_changed.send_replace(());

        let unprepared = match &kubelet.settings.dynamic_resources {
            Some(resources) => resources.unprepare(&self.uid).await.map_err(StepError::UnprepareClaims),
            None => Ok(()),
        };

        self.volumes.stop().await;
        kubelet.volume_meters.remove(&self.uid);
        kubelet.settings.objects.release(&self.uid);
        kubelet.unpin_sub_paths(&self.uid).await?;
        metrics::storage_operation("volume_unmount", kubelet.settings.volumes.unmount(pod)).await?;

        if let Some(cgroups) = kubelet.cgroups()
            && let Err(error) = cgroups.remove(&self.uid).await
        {
            tracing::warn!(pod = pod::name(pod), %error, "failed to remove a pod's cgroup");
        }
        saved?;
        unprepared
    }
}

fn replaces(action: &Action) -> bool {
    matches!(action, Action::KillContainer { reason: KillReason::SpecChanged | KillReason::Resized, .. })
}
