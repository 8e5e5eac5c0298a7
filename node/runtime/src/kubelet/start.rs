//! Starting one container: image, configuration, creation, start, postStart.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use tokio::time::Instant;
use xebec_client::EventType;
use xebec_node_core::{actual::Sandbox, plan, pod, security, validate};
use xebec_proto::cri::{ImageSpec, PodSandboxConfig};

use super::{
    act::Outcome,
    config::{self, ContainerInputs},
    hooks::Hook,
    images::ImageRequest,
    worker::{Step, Worker},
};
use crate::cri::user_namespace;

/// Pause before a container that could not be configured is tried again.
const CONFIG_RETRY: Duration = Duration::from_secs(2);
/// Bound on a postStart hook. In practice the pod's end is its bound.
const POST_START_MAX: Duration = Duration::from_hours(7 * 24);

pub(super) const RUN_ERROR: &str = "RunContainerError";
const HOOK_ERROR: &str = "PostStartHookError";

/// What a worker remembers of starts.
#[derive(Default)]
pub(super) struct Starts {
    /// When a container's failure was last recorded as an Event, by its name.
    recorded: HashMap<String, Instant>,
    /// The last error of each image's pull.
    pub(super) pull_errors: HashMap<String, String>,
    /// The ID of the last sandbox in which a start was tried under NetworkPolicies.
    pub(super) sandbox: Option<String>,
}

/// Why a container was not started: its waiting state, and its Events.
#[derive(Debug)]
pub(super) struct NotStarted {
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// Reasons and messages.
    pub(super) events: Vec<(&'static str, String)>,
    pub(super) retry_at: Option<Timestamp>,
}

impl NotStarted {
    pub(super) fn new(reason: &'static str, error: impl ToString) -> Self {
        let message = error.to_string();
        Self { reason, events: vec![("Failed", format!("Error: {message}"))], message, retry_at: None }
    }

    pub(super) fn config(error: impl ToString) -> Self {
        Self::new("CreateContainerConfigError", error)
    }
}

impl Worker {
    pub(super) async fn start(&self, step: &Step, name: &str, restart_count: u32, after_failure: bool) -> Outcome {
        let ephemeral = || pod::ephemeral_containers(&step.pod).into_iter().find(|container| container.name == name);
        let Some(spec) = pod::container(&step.pod, name).cloned().or_else(ephemeral) else { return Outcome::Done };
        if !self.volumes.are_ready(pod::volume_names(&spec)) {
            return Outcome::Blocked;
        }

        let started = self.try_start(step, &spec, restart_count).await;
        let reason = started.as_ref().err().map(|failure| failure.reason);

        let previous = step.actual.newest(name);
        let mut state = self.state.lock();
        if previous.is_some_and(|previous| state.is_outdated(&step.pod, &spec, previous)) {
            state.backoff.reset(name);
        }
        if reason == Some(RUN_ERROR) || (after_failure && matches!(reason, None | Some(HOOK_ERROR))) {
            state.backoff.next_after(
                name,
                previous.and_then(|previous| previous.finished_at).unwrap_or(step.now),
                step.now,
            );
            state.backoff.limit(name, self.kubelet.settings.restart_delay_max);
        }

        let Err(failure) = started else {
            state.waiting.remove(name);
            return Outcome::Done;
        };
        let waiting = (failure.reason.to_owned(), failure.message.clone());
        let previous = state.waiting.insert(name.to_owned(), waiting.clone());
        drop(state);
        self.record_failure(step, name, &failure, previous.as_ref() != Some(&waiting));

        // The status shows a new reason before the pause begins.
        if previous.is_none_or(|(reason, _)| reason != failure.reason) {
            return Outcome::Done;
        }
        failure.retry_at.map_or(Outcome::retry_in(CONFIG_RETRY, step.now), Outcome::RetryAt)
    }

    /// A lasting failure is recorded again from time to time, since Events expire.
    fn record_failure(&self, step: &Step, name: &str, failure: &NotStarted, is_new: bool) {
        let mut starts = self.starts.lock();
        if is_new || starts.recorded.get(name).is_none_or(|time| time.elapsed() >= self.kubelet.settings.resync_period)
        {
            starts.recorded.insert(name.to_owned(), Instant::now());
            for (reason, message) in &failure.events {
                let kind = if *reason == "BackOff" { EventType::Normal } else { EventType::Warning };
                self.kubelet.event(&step.pod, Some(name), kind, reason, message.clone());
            }
        }
    }

    /// The result of `work`, unless the pod is to end before that.
    async fn unless_ending<T>(&self, step: &Step, work: impl Future<Output = T>) -> Option<T> {
        let mut updates = self.updates.clone();
        let deleted = updates.wait_for(|update| update.gone || update.pod.metadata.deletion_timestamp.is_some());
        let mut termination = self.termination.clone();
        let left = plan::deadline(&step.pod)
            .map(|deadline| deadline.duration_since(self.now()).try_into().unwrap_or_default());

        tokio::select! {
            biased;
            true = async { deleted.await.is_ok() } => None,
            true = async { termination.wait_for(Option::is_some).await.is_ok() } => None,
            () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => None,
            result = work => Some(result),
        }
    }

    async fn try_start(&self, step: &Step, spec: &Container, restart_count: u32) -> Result<(), NotStarted> {
        let kubelet = &self.kubelet;
        let runtime = &kubelet.settings.runtime;
        let pod = &*step.pod;
        let sandbox = step.actual.sandbox().ok_or_else(|| NotStarted::config("the pod sandbox no longer exists"))?;
        let sandbox_config =
            config::sandbox(kubelet, pod, sandbox.attempt, &self.volumes.ready()).map_err(NotStarted::config)?;
        let gather = Box::pin(self.gather(step, spec, restart_count, sandbox, &sandbox_config));
        let Some(inputs) = self.unless_ending(step, gather).await else { return Ok(()) };
        let mut container = kubelet.host.configure(inputs?).await?;
        // Last, since devices add mounts.
        user_namespace::join(&mut container, &sandbox_config);

        let created = runtime.create_container(&sandbox.id, container, sandbox_config).await;
        let id = created.map_err(|error| NotStarted::new("CreateContainerError", error))?;
        kubelet.link_log(pod, &spec.name, restart_count, &id);
        kubelet.event(pod, Some(&spec.name), EventType::Normal, "Created", "Container created".into());
        if let Some(warning) = kubelet.settings.security.warning(pod, spec) {
            kubelet.event(pod, Some(&spec.name), EventType::Warning, "SecurityContextNotEnforced", warning.to_owned());
        }

        // A container that fails to start is an exited one to the runtime, and is planned as such.
        runtime.start_container(&id).await.map_err(|error| NotStarted::new(RUN_ERROR, error))?;
        kubelet.event(pod, Some(&spec.name), EventType::Normal, "Started", "Container started".into());
        self.unless_ending(step, kubelet.host.started(self, step, spec, &id)).await.unwrap_or(Ok(()))
    }

    /// Pulls the container's images, and reads its environment.
    async fn gather(
        &self,
        step: &Step,
        spec: &Container,
        restart_count: u32,
        sandbox: &Sandbox,
        sandbox_config: &PodSandboxConfig,
    ) -> Result<ContainerInputs, NotStarted> {
        let kubelet = &self.kubelet;
        let pod = &step.pod;
        // Admission saw neither ephemeral containers nor the pods that an earlier version started.
        validate::pod_fields(pod).map_err(NotStarted::config)?;
        let handler = self.handler_features(pod).await.map_err(NotStarted::config)?;
        let admitted = security::admit_container(&kubelet.settings.security, pod, spec, handler);
        admitted.map_err(|rejection| NotStarted::config(rejection.message))?;

        let ensure = |name, policy| {
            kubelet
                .host
                .image(self, ImageRequest { step, sandbox: sandbox_config, container: &spec.name, name, policy })
        };
        let image = ensure(spec.image.as_deref().unwrap_or_default(), spec.image_pull_policy.as_deref()).await?;

        let mut volume_images = BTreeMap::new();
        for volume in pod::spec(pod).volumes.iter().flatten() {
            if let Some(source) = &volume.image
                && pod::volume_names(spec).any(|name| name == volume.name)
            {
                let reference = source.reference.as_deref().unwrap_or_default();
                let id = ensure(reference, source.pull_policy.as_deref()).await?.id;
                volume_images.insert(
                    volume.name.clone(),
                    ImageSpec { image: id, user_specified_image: reference.into(), ..ImageSpec::default() },
                );
            }
        }

        let volumes = self.volumes.ready();
        let pod_ips = if pod::host_network(pod) { kubelet.host_ips() } else { sandbox.ips.clone() };
        let target = pod::target_container(pod, &spec.name).map(|name| {
            step.actual
                .newest(name)
                .map(|found| found.id.clone())
                .ok_or_else(|| NotStarted::config(format!("unable to find target container {name}")))
        });
        Ok(ContainerInputs {
            environment: kubelet
                .host
                .environment(kubelet, pod, spec, &pod_ips, &volumes)
                .await
                .map_err(NotStarted::config)?,
            target_container: target.transpose()?,
            kubelet: kubelet.clone(),
            pod: pod.clone(),
            spec: spec.clone(),
            sandbox_id: sandbox.id.clone(),
            features: self.features.clone(),
            restart_count,
            image,
            volumes,
            volume_images,
            pod_ips,
            handler,
        })
    }

    pub(super) async fn post_start(&self, step: &Step, name: &str, id: &str) -> Result<(), NotStarted> {
        let Some(hook) = Hook::post_start(&self.kubelet, step, name, id) else { return Ok(()) };
        let Err(error) = hook.run(POST_START_MAX).await else { return Ok(()) };
        if let Err(error) = self.stop_after_failed_hook(step, name, id).await {
            tracing::warn!(container = name, %error, "failed to stop a container after its postStart hook failed");
        }
        Err(NotStarted { events: Vec::new(), ..NotStarted::new(HOOK_ERROR, error) })
    }
}
