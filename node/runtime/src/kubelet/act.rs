//! Carries out a plan's actions. Containers are started in `start`.

use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;
use xebec_node_core::{
    actual::Actual,
    plan::{Action, Intent, KillReason},
    pod, resize,
};

use super::{
    config, hooks,
    worker::{StepError, Worker},
};
use crate::runtime::RuntimeError;

/// Pause before the resources of a container are changed again that did not take them.
const RESIZE_RETRY: Duration = Duration::from_secs(10);
/// Grace left to a container whose preStop hook used all of it (upstream's `minimumGracePeriodInSeconds`).
const GRACE_AFTER_HOOK_MIN: Duration = Duration::from_secs(2);

impl Worker {
    /// Kills side by side. If the pod's grace is shortened meanwhile, the kills start over with what it is then.
    pub(super) async fn kill_all(
        &mut self,
        pod: &Pod,
        intent: Intent,
        actual: &Actual,
        kills: Vec<Action>,
    ) -> Result<(), StepError> {
        let (mut updates, mut termination) = (self.updates.clone(), self.termination.clone());
        let grace = pod.metadata.deletion_grace_period_seconds;
        let this = &*self;
        let all = join_all(kills.into_iter().map(|kill| this.kill(pod, actual, kill)));
        let shortened = async {
            loop {
                if updates.changed().await.is_err() {
                    return std::future::pending::<()>().await;
                }
                let update = updates.borrow_and_update().clone();
                let now = update.pod.metadata.deletion_grace_period_seconds;
                let was = grace.unwrap_or(i64::MAX);
                if now.is_some_and(|now| now < was) {
                    return;
                }
            }
        };
        tokio::select! {
            results = all => results.into_iter().collect(),
            () = shortened => Ok(()),
            Ok(()) = termination.changed() => Ok(()),
            () = this.report_while_stopping(intent) => Ok(()),
        }
    }

    async fn kill(&self, pod: &Pod, actual: &Actual, action: Action) -> Result<(), StepError> {
        let Action::KillContainer { id, name, grace_seconds, reason } = action else { return Ok(()) };
        let spec = pod::container(pod, &name);
        let message = match &reason {
            KillReason::Probe(kind) => {
                format!("Container {name} failed {} probe, will be restarted", kind.name().to_lowercase())
            }
            KillReason::SpecChanged => format!("Container {name} definition changed, will be restarted"),
            KillReason::Resized => format!("Container {name} resize requires restart"),
            KillReason::PodEnds | KillReason::SandboxGone => format!("Stopping container {name}"),
        };
        self.kubelet.event(pod, Some(&name), false, "Killing", message);
        let grace = Duration::from_secs(u64::try_from(grace_seconds).unwrap_or(0));
        let begun = Instant::now();
        let hook = spec.and_then(|spec| spec.lifecycle.as_ref()).and_then(|lifecycle| lifecycle.pre_stop.as_ref());
        let mut left = grace;
        if let Some(hook) = hook.filter(|_| !grace.is_zero() && reason != KillReason::SandboxGone) {
            let ip = actual.sandbox().and_then(|sandbox| sandbox.ips.first().cloned());
            let run = hooks::run(&self.kubelet, hook, spec, &id, ip.as_deref(), grace);
            if let Err(error) = run.await {
                self.kubelet.event(pod, Some(&name), true, "FailedPreStopHook", format!("PreStopHook failed: {error}"));
            }
            left = grace.saturating_sub(begun.elapsed()).max(GRACE_AFTER_HOOK_MIN);
        }
        self.kubelet.parts.runtime.stop_container(&id, left).await?;
        let mut knowledge = self.knowledge.lock();
        knowledge.verdicts.retain(|(container, _), _| *container != id);
        knowledge.resized.remove(&id);
        Ok(())
    }

    /// Does one thing; `Some(time)` if it could not be done and is to be tried again then.
    pub(super) async fn do_one(
        &mut self,
        pod: &Pod,
        actual: &Actual,
        action: Action,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, StepError> {
        let runtime = self.kubelet.parts.runtime.clone();
        match action {
            Action::CreateSandbox { attempt } => {
                self.mount(pod, actual).await?;
                self.kubelet.import_images().await;
                if runtime.is_real() {
                    let logs = self.kubelet.pod_logs_dir(pod);
                    if let Err(error) = std::fs::create_dir_all(&logs) {
                        let failed = format!("{}: {error}", logs.display());
                        return Err(RuntimeError::Failed(failed).into());
                    }
                }
                let handler = self.runtime_handler(pod).await?;
                let config = config::sandbox(&self.kubelet, pod, attempt);
                runtime.run_sandbox_with_handler(config, &handler).await?;
            }
            Action::StopSandbox { id } => runtime.stop_sandbox(&id).await?,
            Action::RemoveSandbox { id } => runtime.remove_sandbox(&id).await?,
            Action::RemoveContainer { id } => {
                runtime.remove_container(&id).await?;
                self.remove_container_files(pod, actual, &id);
            }
            Action::StartContainer { name, restart_count, after_failure } => {
                // A static pod must start while no master responds.
                let is_exempt = xebec_node_core::labels::is_static_uid(&self.uid) || pod::host_network(pod);
                if let Some(policies) = self.kubelet.options.network_policy.as_ref().filter(|_| !is_exempt)
                    && !policies.covers(&self.uid, actual.sandbox().map_or(&[], |sandbox| &sandbox.ips)).await
                {
                    self.kubelet.event(
                        pod,
                        None,
                        true,
                        "NetworkNotReady",
                        "the pod's NetworkPolicy rules are not applied yet".into(),
                    );
                    return Ok(Some(now));
                }
                return self.start(pod, actual, &name, restart_count, after_failure, now).await;
            }
            Action::ResizeContainer { id, name } => {
                let Some(spec) = pod::container(pod, &name) else { return Ok(None) };
                let limits = config::limits(&self.kubelet.parts.settings, pod, spec);
                if let Err(error) = runtime.update_container(&id, limits).await {
                    self.kubelet.event(pod, Some(&name), true, "ResizeError", error.to_string());
                    return Ok(now.checked_add(RESIZE_RETRY).ok());
                }
                self.knowledge.lock().resized.insert(id, resize::text(spec));
            }
            Action::KillContainer { .. } | Action::Finish | Action::WakeAt(_) => {}
        }
        Ok(None)
    }

    /// The CRI runtime handler of the pod's RuntimeClass; empty for the default runtime.
    async fn runtime_handler(&self, pod: &Pod) -> Result<String, RuntimeError> {
        let parts = &self.kubelet.parts;
        match pod::spec(pod).runtime_class_name.as_deref() {
            Some(class) if !class.is_empty() && parts.runtime.is_real() => {
                let handler = parts.objects.runtime_handler(class).await;
                handler.map_err(|error| RuntimeError::Failed(format!("spec.runtimeClassName: {error}")))
            }
            _ => Ok(String::new()),
        }
    }

    fn remove_container_files(&self, pod: &Pod, actual: &Actual, id: &str) {
        let Some(found) = actual.containers.iter().find(|container| container.id == id) else { return };
        let kubelet = &self.kubelet;
        let paths = super::logs::LogPaths::of(kubelet, pod, &found.name, found.restart_count);
        kubelet.unlink_logs(&paths.current());
        let termination = kubelet.termination_file(pod::uid(pod), &found.name, found.restart_count);
        for path in paths.all().into_iter().chain([termination]) {
            if let Err(error) = std::fs::remove_file(&path)
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "failed to remove a file of a dead container");
            }
        }
    }
}
