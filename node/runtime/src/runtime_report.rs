//! The container runtime's status, for the Node object.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_node_core::runtime_features::RuntimeFeatures;

use crate::runtime::{ImageInfo, Runtime, RuntimeError};

/// Time for which the runtime may be unreachable before its node is not ready. During a restart its containers keep running, and
/// a node that is not ready takes them out of all Services (upstream `pkg/kubelet/kubelet.go`, `maxWaitForContainerRuntime`).
const UNRESPONSIVE_MAX: Duration = Duration::from_secs(30);

/// The runtime's status.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuntimeReport {
    /// Its name and version.
    pub version: String,
    /// Why it or its network is not ready; `None` if both are.
    pub not_ready: Option<String>,
    /// Images on the node.
    pub images: Vec<ImageInfo>,
    pub features: RuntimeFeatures,
}

/// Queries the runtime, and caches its last response.
pub(crate) struct Reporter {
    runtime: Arc<dyn Runtime>,
    last_report: Mutex<LastReport>,
}

impl Reporter {
    pub fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self { runtime, last_report: Mutex::default() }
    }

    /// The current status, or a recent one if the runtime is unreachable.
    pub async fn report(&self) -> RuntimeReport {
        let answer = self.ask().await.map_err(|error| error.to_string());
        self.last_report.lock().hear(answer, Instant::now())
    }

    async fn ask(&self) -> Result<RuntimeReport, RuntimeError> {
        let not_ready = self.runtime.not_ready().await?;
        // A node is no less ready for want of these.
        let version = self.runtime.version().await.unwrap_or_default();
        let images = self.runtime.images().await.unwrap_or_default();
        let features = self.runtime.features().await.unwrap_or_default();
        Ok(RuntimeReport { version, not_ready, images, features })
    }
}

#[derive(Default)]
struct LastReport(Option<(Instant, RuntimeReport)>);

impl LastReport {
    fn hear(&mut self, answer: Result<RuntimeReport, String>, now: Instant) -> RuntimeReport {
        match (answer, &self.0) {
            (Ok(report), _) => {
                self.0 = Some((now, report.clone()));
                report
            }
            (Err(_), Some((at, report))) if now - *at < UNRESPONSIVE_MAX => report.clone(),
            (Err(reason), _) => RuntimeReport {
                not_ready: Some(format!("container runtime is down: {reason}")),
                ..RuntimeReport::default()
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Services must keep their endpoints while a killed runtime restarts, since its containers keep running.
    #[test]
    fn a_runtime_that_is_restarted_does_not_make_its_node_unready() {
        let mut last_report = LastReport::default();
        let now = Instant::now();
        let silence = || Err("connection refused".to_owned());
        assert!(last_report.hear(silence(), now).not_ready.is_some(), "it was never there");
        let report = RuntimeReport { version: "containerd://1.6".to_owned(), ..RuntimeReport::default() };
        assert_eq!(last_report.hear(Ok(report), now).not_ready, None);
        let soon = last_report.hear(silence(), now + UNRESPONSIVE_MAX / 2);
        assert_eq!((soon.not_ready, soon.version.as_str()), (None, "containerd://1.6"));
        assert_eq!(
            last_report.hear(silence(), now + UNRESPONSIVE_MAX).not_ready.as_deref(),
            Some("container runtime is down: connection refused")
        );
    }
}
