//! Carries out a plan's actions. Containers are started in `start`, and stopped in `stop`.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use xebec_client::EventType;
use xebec_node_core::{labels, plan::Action, pod, runtime_features::HandlerFeatures, security};

use super::{
    config,
    stop::Kill,
    worker::{Next, Step, StepError, Worker},
};
use crate::runtime::RuntimeError;

/// Pause before the resources of a container are changed again that did not take them.
const RESIZE_RETRY: Duration = Duration::from_secs(10);

/// What became of an action.
pub(super) enum Outcome {
    Done,
    RetryAt(Timestamp),
    /// It waits for something that will wake the worker.
    Blocked,
}

impl Outcome {
    pub(super) fn retry_in(pause: Duration, now: Timestamp) -> Self {
        Self::RetryAt(now.checked_add(pause).unwrap_or(Timestamp::MAX))
    }
}

impl Worker {
    pub(super) async fn act(&self, step: &Step, actions: Vec<Action>) -> Result<Next, StepError> {
        let mut was_woken = false;
        let next = tokio::select! {
            biased;
            next = self.do_all(step, actions) => next?,
            () = self.report_while_busy(step, &mut was_woken) => Next::Again,
        };
        Ok(if was_woken { Next::Again } else { next })
    }

    async fn do_all(&self, step: &Step, actions: Vec<Action>) -> Result<Next, StepError> {
        // The rest of the plan may be outdated after a grace period.
        let kills: Vec<Kill> = actions.iter().filter_map(Kill::of).collect();
        if !kills.is_empty() {
            self.kill_all(step, kills).await.map_err(StepError::Kill)?;
            return Ok(Next::Again);
        }

        let mut has_acted = false;
        let mut retries = Vec::new();
        for action in actions {
            match self.do_one(step, action).await? {
                Outcome::Done => has_acted = true,
                Outcome::RetryAt(time) => retries.push(time),
                Outcome::Blocked => {}
            }
        }
        Ok(if has_acted { Next::Again } else { Next::Wait(retries.into_iter().min()) })
    }

    pub(super) async fn do_one(&self, step: &Step, action: Action) -> Result<Outcome, StepError> {
        let runtime = &self.kubelet.settings.runtime;
        match action {
            Action::CreateSandbox { attempt } => return self.create_sandbox(&step.pod, attempt).await,
            Action::StopSandbox { id } => {
                runtime.stop_sandbox(&id).await.map_err(StepError::Kill)?;
                self.state.lock().history.stopped_sandboxes.insert(id);
                self.stops.lock().reset();
            }
            Action::RemoveSandbox { id } => runtime.remove_sandbox(&id).await?,
            Action::RemoveContainer { id } => {
                if let Some(container) = step.actual.containers.iter().find(|container| container.id == id) {
                    self.kubelet.remove_container(&step.pod, container).await?;
                }
            }
            Action::StartContainer { name, restart_count, after_failure } => {
                if !self.is_isolated(step).await {
                    let message = "the pod's NetworkPolicy rules are not applied yet";
                    self.kubelet.event(&step.pod, None, EventType::Warning, "NetworkNotReady", message.into());
                    return Ok(Outcome::RetryAt(step.now));
                }

                return Ok(self.start(step, &name, restart_count, after_failure).await);
            }
            Action::ResizeContainer { id, name } => {
                if let Some(spec) = pod::container(&step.pod, &name)
                    && !self.resize_container(step, spec, id).await?
                {
                    return Ok(Outcome::retry_in(RESIZE_RETRY, step.now));
                }
            }
            Action::WakeAt(time) => return Ok(Outcome::RetryAt(time)),
            Action::KillContainer { .. } | Action::Finish => {}
        }
        Ok(Outcome::Done)
    }

    /// Waits for a while until the pod's NetworkPolicies are enforced.
    async fn is_isolated(&self, Step { pod, actual, .. }: &Step) -> bool {
        // A static pod must start while no master responds.
        if labels::is_static_uid(&self.uid) || pod::host_network(pod) {
            return true;
        }
        let Some(policies) = self.kubelet.settings.network_policy.as_ref() else { return true };

        let sandbox = actual.sandbox();
        if !policies.covers(&self.uid, sandbox.map_or(&[], |sandbox| &sandbox.ips)).await {
            return false;
        }

        // Once a container has started, the flows may be the pod's own.
        let Some(sandbox) = sandbox else { return true };
        let is_first_start = self.starts.lock().sandbox.replace(sandbox.id.clone()).as_ref() != Some(&sandbox.id);
        if is_first_start && actual.containers.iter().all(|container| container.sandbox_id != sandbox.id) {
            policies.delete_inherited_flows(&sandbox.ips).await;
        }
        true
    }

    async fn create_sandbox(&self, pod: &Pod, attempt: u32) -> Result<Outcome, StepError> {
        if !self.resources.predecessors.is_empty()
            || !self.volumes.are_ready(pod::containers(pod).flat_map(pod::volume_names))
        {
            return Ok(Outcome::Blocked);
        }

        let kubelet = &self.kubelet;
        let runtime = &kubelet.settings.runtime;
        if let Some(resources) = &kubelet.settings.dynamic_resources {
            resources.prepare(pod).await.map_err(StepError::PrepareClaims)?;
        }

        if attempt > 0 {
            kubelet.event(
                pod,
                None,
                EventType::Normal,
                "SandboxChanged",
                "Pod sandbox changed, it will be killed and re-created.".into(),
            );
        }

        kubelet.host.prepare_sandbox(kubelet, pod).await?;
        let Err(error) = self.run_sandbox(pod, attempt).await else { return Ok(Outcome::Done) };
        match runtime.not_ready().await {
            Ok(Some(reason)) if !pod::host_network(pod) => Err(StepError::Network(reason)),
            _ => Err(StepError::Sandbox(error)),
        }
    }

    async fn run_sandbox(&self, pod: &Pod, attempt: u32) -> Result<String, RuntimeError> {
        let handler = self.runtime_handler(pod).await?.to_owned();
        security::admit_sandbox(pod, self.features.handler(&handler))
            .map_err(|rejection| RuntimeError::Failed(rejection.message))?;
        let sandbox = config::sandbox(&self.kubelet, pod, attempt, &self.volumes.ready());
        let sandbox = sandbox.map_err(|error| RuntimeError::Failed(error.to_string()))?;
        self.kubelet.settings.runtime.run_sandbox(sandbox, &handler).await
    }

    /// The CRI runtime handler of the pod's RuntimeClass; empty for the default runtime.
    async fn runtime_handler(&self, pod: &Pod) -> Result<&str, RuntimeError> {
        let Some(class) = self.kubelet.host.runtime_class(pod) else { return Ok("") };
        let handler = self.handler.get_or_try_init(|| self.kubelet.settings.objects.runtime_handler(class)).await;
        Ok(handler.map_err(|error| RuntimeError::Failed(format!("spec.runtimeClassName: {error}")))?)
    }

    /// The handler's features, as far as the pod's mounts need them. Other containers restart without their RuntimeClass.
    pub(super) async fn handler_features(&self, pod: &Pod) -> Result<HandlerFeatures, RuntimeError> {
        let ephemeral = pod::ephemeral_containers(pod);
        let is_needed = pod::containers(pod)
            .chain(&ephemeral)
            .flat_map(|each| each.volume_mounts.iter().flatten())
            .any(|mount| mount.recursive_read_only.is_some());
        Ok(if is_needed { self.features.handler(self.runtime_handler(pod).await?) } else { HandlerFeatures::default() })
    }
}
