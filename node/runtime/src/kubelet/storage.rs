//! Measures a pod's local storage against its limits.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{storage_limits, termination::Termination};

use super::Kubelet;

impl Kubelet {
    /// The eviction of a pod that exceeds a limit of local storage.
    pub(super) async fn exceeded_storage(self: &Arc<Self>, pod: &Pod) -> Option<Termination> {
        let measured = self.pod_stats(vec![Arc::new(pod.clone())]).await;
        let stats =
            measured.inspect_err(|error| tracing::warn!(%error, "failed to measure local storage")).ok()?.pop()?;

        let entry = |name: &String, bytes: u64| (name.clone(), i64::try_from(bytes).unwrap_or(i64::MAX));
        let volumes = stats.volumes.iter().map(|volume| entry(&volume.name, volume.used.bytes));
        let counts_layers = !self.has_separate_image_fs().await;
        let containers = stats.containers.iter().map(|each| {
            entry(&each.stats.usage.container, each.logs.bytes + if counts_layers { each.stats.layer_bytes } else { 0 })
        });

        let message = storage_limits::exceeded(pod, &volumes.collect(), &containers.collect())?;
        Some(Termination { is_disruption: false, ..Termination::eviction(message, 0) })
    }
}
