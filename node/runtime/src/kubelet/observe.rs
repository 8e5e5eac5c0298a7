//! A pod's actual state: the runtime's response, with the containers' termination messages.

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{
    actual::{Actual, Container, State},
    pod, tunnel,
};

use super::{Kubelet, logs::LogPaths};
use crate::runtime::RuntimeError;

/// Upstream's limits on termination messages.
const MESSAGE_BYTES_MAX: u64 = 4096;
const MESSAGE_LOG_BYTES_MAX: usize = 2048;
const MESSAGE_LOG_LINES_MAX: usize = 80;

impl Kubelet {
    pub(super) async fn observe(&self, pod: &Pod) -> Result<Actual, RuntimeError> {
        let actual = self.settings.runtime.observe(pod::uid(pod)).await?;
        let addresses = tunnel::addresses(pod, &actual, self.settings.node_ip);
        self.addresses.lock().insert(pod::uid(pod).to_owned(), addresses);
        if let Some(sandbox) = actual.sandbox() {
            self.sandbox_ids.lock().insert(pod::uid(pod).to_owned(), sandbox.id.clone());
        }

        Ok(self.host.complete(self, pod, actual))
    }

    pub(super) fn add_termination_messages(&self, pod: &Pod, actual: &mut Actual) {
        for container in actual.containers.iter_mut().filter(|container| container.state == State::Exited) {
            if let Some(message) = self.termination_message(pod, container) {
                let separator = if container.message.is_empty() { "" } else { ": " };
                container.message.extend([separator, &message]);
            }
        }
    }

    fn termination_message(&self, pod: &Pod, container: &Container) -> Option<String> {
        let path = self.termination_file(pod::uid(pod), &container.name, container.restart_count);
        let bytes = super::logs::tail(&path, MESSAGE_BYTES_MAX).unwrap_or_default();
        if !bytes.is_empty() {
            return Some(String::from_utf8_lossy(&bytes).into_owned());
        }

        let spec = pod::container(pod, &container.name)?;
        let from_logs = spec.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        if !from_logs || container.exit_code == 0 {
            return None;
        }

        let paths = LogPaths::of(self, pod, &container.name, container.restart_count);
        let text = super::logs::last_lines(&paths.current(), MESSAGE_LOG_LINES_MAX).ok()?;
        let cut = text.ceil_char_boundary(text.len().saturating_sub(MESSAGE_LOG_BYTES_MAX));
        // Without output, the runtime's own message (why the container could not start) stays.
        Some(text[cut..].to_owned()).filter(|text| !text.is_empty())
    }
}
