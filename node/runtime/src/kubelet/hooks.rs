//! Lifecycle hooks: postStart and preStop.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Container, HTTPGetAction, Lifecycle, LifecycleHandler, Pod};
use xebec_client::EventType;
use xebec_node_core::pod;

use super::{
    Kubelet,
    http_get::{self, Purpose},
    worker::Step,
};

/// The most of a command's output that a status shows.
const OUTPUT_BYTES_MAX: usize = 1024;

/// Why a hook failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct HookError(String);

/// One hook of one running container.
pub(super) struct Hook {
    kubelet: Arc<Kubelet>,
    kind: &'static str,
    handler: LifecycleHandler,
    pod: Arc<Pod>,
    spec: Container,
    id: String,
    pod_ip: Option<String>,
}

impl Hook {
    pub(super) fn post_start(kubelet: &Arc<Kubelet>, step: &Step, name: &str, id: &str) -> Option<Self> {
        Self::new(kubelet, step, name, id, "PostStartHook", |hooks| hooks.post_start)
    }

    pub(super) fn pre_stop(kubelet: &Arc<Kubelet>, step: &Step, name: &str, id: &str) -> Option<Self> {
        Self::new(kubelet, step, name, id, "PreStopHook", |hooks| hooks.pre_stop)
    }

    fn new(
        kubelet: &Arc<Kubelet>,
        step: &Step,
        name: &str,
        id: &str,
        kind: &'static str,
        select: fn(Lifecycle) -> Option<LifecycleHandler>,
    ) -> Option<Self> {
        let spec = pod::container(&step.pod, name)?;
        let handler = select(spec.lifecycle.clone()?)?;

        let of_sandbox = step.actual.sandboxes.first().and_then(|sandbox| sandbox.ips.first().cloned());
        let pod_ip = if pod::host_network(&step.pod) { Some(kubelet.host_ip()) } else { of_sandbox };

        Some(Self {
            kubelet: kubelet.clone(),
            kind,
            handler,
            pod: step.pod.clone(),
            spec: spec.clone(),
            id: id.to_owned(),
            pod_ip,
        })
    }

    /// Runs it for at most `limit`. The Event of a failure leaves out the command's output, which may hold secrets.
    pub(super) async fn run(&self, limit: Duration) -> Result<(), HookError> {
        let kind = self.kind;
        self.attempt(limit).await.inspect_err(|_| self.warn(&format!("Failed{kind}"), format!("{kind} failed")))
    }

    fn warn(&self, reason: &str, message: String) {
        self.kubelet.event(&self.pod, Some(&self.spec.name), EventType::Warning, reason, message);
    }

    async fn attempt(&self, limit: Duration) -> Result<(), HookError> {
        let runtime = &self.kubelet.settings.runtime;
        if let Some(exec) = &self.handler.exec {
            let command = exec.command.clone().unwrap_or_default();
            let mut result =
                runtime.exec(&self.id, command, limit).await.map_err(|error| HookError(error.to_string()))?;
            if result.exit_code != 0 {
                result.output.truncate(OUTPUT_BYTES_MAX);
                return Err(HookError(format!(
                    "command exited with {}: {}",
                    result.exit_code,
                    String::from_utf8_lossy(&result.output)
                )));
            }
        } else if let Some(sleep) = &self.handler.sleep {
            tokio::time::sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0)).min(limit)).await;
        } else if let Some(get) = &self.handler.http_get {
            self.kubelet.host.call_http_hook(self, get, limit).await?;
        } else if self.handler.tcp_socket.is_some() {
            // The API accepts it for old manifests, and says that it fails when it is run.
            return Err(HookError("a hook cannot be a tcpSocket; use exec, httpGet or sleep".into()));
        }

        Ok(())
    }

    pub(super) async fn http_get(&self, get: &HTTPGetAction, limit: Duration) -> Result<(), HookError> {
        let ip = self.pod_ip.as_deref().ok_or_else(|| HookError("the pod has no address".into()))?;
        let response = http_get::http_get(get, Purpose::Hook, &self.spec, ip, limit).await;
        if let Some(warning) = response.map_err(|error| HookError(error.to_string()))? {
            self.warn("LifecycleHTTPFallback", warning);
        }
        Ok(())
    }
}
