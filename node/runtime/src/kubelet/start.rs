//! Starting one container: image, configuration, creation, start, postStart.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, Service};
use xebec_node_core::{actual::Actual, byte_budget::ByteBudget, env, labels, pod, validate};

use super::{
    config::{self, ContainerInputs},
    hooks,
    images::ImageFailure,
    worker::{StepError, Worker},
};
use crate::runtime::RuntimeError;

/// Pause before a container that could not be configured is tried again.
const CONFIG_RETRY: Duration = Duration::from_secs(2);
/// Bound on a postStart hook.
const POST_START_MAX: Duration = Duration::from_secs(300);

/// The reason of a start that was given up, during its image pull, because the pod is ending.
const INTERRUPTED: &str = "PodDeleted";

/// Why a container was not started: what `kubectl get` shows as its reason.
#[derive(Debug)]
pub(super) struct NotStarted {
    reason: &'static str,
    message: String,
    event: &'static str,
    retry_at: Option<Timestamp>,
}

impl NotStarted {
    fn config(message: String) -> Self {
        Self { reason: "CreateContainerConfigError", message, event: "Failed", retry_at: None }
    }

    /// Its Events, in upstream's words (`pkg/kubelet/images/image_manager.go`, `startContainer`): for an image the pull's error
    /// and then the reason, otherwise one Event.
    fn events(&self) -> Vec<(bool, &'static str, String)> {
        match self.reason {
            "ErrImagePull" | "ErrImageNeverPull" | "ImageInspectError" | "ImagePullBackOff" => vec![
                (self.event != "BackOff", self.event, self.message.clone()),
                (true, "Failed", format!("Error: {}", self.reason)),
            ],
            _ => vec![(true, self.event, format!("Error: {}", self.message))],
        }
    }
}

impl Worker {
    pub(super) async fn start(
        &mut self,
        pod: &Pod,
        actual: &Actual,
        name: &str,
        restart_count: u32,
        after_failure: bool,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, StepError> {
        let ephemeral = || pod::ephemeral_containers(pod).into_iter().find(|container| container.name == name);
        let Some(spec) = pod::container(pod, name).cloned().or_else(ephemeral) else { return Ok(None) };
        if self.mounts.is_none() {
            self.mount(pod, actual).await?;
        }
        if actual.newest(name).is_some_and(|old| !old.hash.is_empty() && old.hash != labels::container_hash(&spec)) {
            self.knowledge.lock().backoff.reset(name);
        }
        match self.try_start(pod, actual, &spec, restart_count, now).await {
            Ok(()) => {
                let mut knowledge = self.knowledge.lock();
                knowledge.waiting.remove(name);
                if after_failure {
                    knowledge.backoff.next(name, now);
                }
                Ok(None)
            }
            Err(failure) if failure.reason == INTERRUPTED => Ok(None),
            Err(failure) => {
                if failure.reason == "RunContainerError" {
                    self.knowledge.lock().backoff.next(name, now);
                }
                let known = (failure.reason.to_owned(), failure.message.clone());
                let news = self.knowledge.lock().waiting.insert(name.to_owned(), known.clone()) != Some(known);
                if news {
                    for (warning, reason, message) in failure.events() {
                        self.kubelet.event(pod, Some(name), warning, reason, message);
                    }
                    // The status shows the reason before the pause begins.
                    self.wake.notify_one();
                }
                let retry_at = failure.retry_at.or(now.checked_add(CONFIG_RETRY).ok());
                Ok(Some(retry_at.unwrap_or(Timestamp::MAX)))
            }
        }
    }

    async fn try_start(
        &self,
        pod: &Pod,
        actual: &Actual,
        spec: &Container,
        restart_count: u32,
        now: Timestamp,
    ) -> Result<(), NotStarted> {
        let kubelet = &self.kubelet;
        let parts = &kubelet.parts;
        // Admission saw neither ephemeral containers nor the pods that an earlier version started.
        validate::pod_fields(pod).map_err(NotStarted::config)?;
        kubelet
            .options
            .security
            .admit_container(pod, spec)
            .map_err(|rejection| NotStarted::config(rejection.message))?;
        let mut updates = self.updates.clone();
        let deleted = updates.wait_for(|update| update.gone || update.pod.metadata.deletion_timestamp.is_some());
        let mut termination = self.termination.clone();
        let image = tokio::select! {
            image = kubelet.ensure_image(pod, spec, &self.knowledge, now) => Some(image),
            true = async { deleted.await.is_ok() } => None,
            true = async { termination.wait_for(Option::is_some).await.is_ok() } => None,
        };
        let image = image.ok_or(NotStarted { reason: INTERRUPTED, ..NotStarted::config(String::new()) })?;
        let image = image.map_err(|failure| match failure {
            ImageFailure::BackOff { message, until } => {
                NotStarted { reason: "ImagePullBackOff", message, event: "BackOff", retry_at: Some(until) }
            }
            ImageFailure::Failed { reason, message, until } => {
                NotStarted { reason, message, event: "Failed", retry_at: Some(until) }
            }
        })?;
        let sandbox = actual.sandbox().ok_or_else(|| NotStarted::config("the pod sandbox no longer exists".into()))?;
        let objects = parts.objects.objects(pod).await.map_err(|error| NotStarted::config(error.to_string()))?;
        let services: Vec<_> = parts.services.as_ref().map(xebec_client::Cache::list).unwrap_or_default();
        let services: Vec<&Service> = services.iter().map(std::convert::AsRef::as_ref).collect();
        let ips = if pod::host_network(pod) { vec![kubelet.host_ip()] } else { sandbox.ips.clone() };
        let facts = parts.settings.facts(ips);
        let mut budget = ByteBudget::new(ByteBudget::PROCESS_BYTES_MAX);
        let environment = env::environment_within(pod, spec, &objects, &services, &facts, &mut budget)
            .map_err(|error| NotStarted::config(error.to_string()))?;
        let mounts =
            self.mounts.as_ref().ok_or_else(|| NotStarted::config("the pod's volumes are not mounted".into()))?;
        let inputs = ContainerInputs {
            settings: &parts.settings,
            pod,
            spec,
            restart_count,
            environment,
            mounts,
            image: &image,
            pod_ips: &facts.pod_ips,
            termination_file: kubelet.termination_file(pod::uid(pod), &spec.name, restart_count),
            real: parts.runtime.is_real(),
            security: &kubelet.options.security,
            target_container: pod::target_container(pod, &spec.name)
                .and_then(|name| Some(actual.newest(name)?.id.clone())),
        };
        let mut config = config::container(&inputs).map_err(NotStarted::config)?;
        if let Some(devices) = &kubelet.options.device_plugins {
            devices.allocate(pod, spec, &mut config).await.map_err(NotStarted::config)?;
        }
        let failed = |reason: &'static str| {
            move |error: RuntimeError| NotStarted {
                reason,
                message: error.to_string(),
                event: "Failed",
                retry_at: None,
            }
        };
        let sandbox_config = config::sandbox(kubelet, pod, sandbox.attempt);
        let id = parts
            .runtime
            .create_container(&sandbox.id, config, sandbox_config)
            .await
            .map_err(failed("CreateContainerError"))?;
        kubelet.link_log(pod, &spec.name, restart_count, &id);
        let container = Some(spec.name.as_str());
        kubelet.event(pod, container, false, "Created", format!("Created container: {}", spec.name));
        if let Some(warning) = kubelet.options.security.warning(pod, spec) {
            kubelet.event(pod, container, true, "SecurityContextNotEnforced", warning.to_owned());
        }
        // A container that fails to start is an exited one to the runtime, and is planned as such.
        parts.runtime.start_container(&id).await.map_err(failed("RunContainerError"))?;
        kubelet.event(pod, container, false, "Started", format!("Started container {}", spec.name));
        self.post_start(pod, spec, &id, sandbox.ips.first().map(String::as_str)).await;
        Ok(())
    }

    async fn post_start(&self, pod: &Pod, spec: &Container, id: &str, ip: Option<&str>) {
        let hook = spec.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref());
        let Some(hook) = hook else { return };
        if let Err(error) = hooks::run(&self.kubelet, hook, Some(spec), id, ip, POST_START_MAX).await {
            let message = format!("PostStartHook failed: {error}");
            self.kubelet.event(pod, Some(&spec.name), true, "FailedPostStartHook", message);
            let grace = Duration::from_secs(u64::try_from(pod::grace_seconds(pod)).unwrap_or(0));
            if let Err(error) = self.kubelet.parts.runtime.stop_container(id, grace).await {
                tracing::warn!(container = spec.name, %error, "failed to stop a container after its postStart hook failed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_an_image_name_the_reason_apart() {
        let told = |reason, event, message: &str| {
            NotStarted { reason, message: message.to_owned(), event, retry_at: None }.events()
        };
        assert_eq!(
            told("ImagePullBackOff", "BackOff", "Back-off pulling image \"x\""),
            [
                (false, "BackOff", "Back-off pulling image \"x\"".to_owned()),
                (true, "Failed", "Error: ImagePullBackOff".to_owned()),
            ]
        );
        assert_eq!(
            told("ErrImagePull", "Failed", "Failed to pull image \"x\": away")[1],
            (true, "Failed", "Error: ErrImagePull".to_owned())
        );
        assert_eq!(
            NotStarted::config("secret \"s\" not found".to_owned()).events(),
            [(true, "Failed", "Error: secret \"s\" not found".to_owned())]
        );
    }
}
