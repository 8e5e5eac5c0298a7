//! Collects the health of a pod's devices, from device plugins and DRA drivers.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{
    device_health::{ContainerHealth, PodHealth},
    pod,
};

use super::Kubelet;

impl Kubelet {
    pub(super) fn device_health(&self, pod: &Pod) -> PodHealth {
        let mut all = PodHealth::new();
        for container in &pod::spec(pod).containers {
            let mut own = ContainerHealth::new();
            if let Some(plugins) = &self.settings.device_plugins {
                own.extend(plugins.health(pod::uid(pod), &container.name));
            }
            if let Some(resources) = &self.settings.dynamic_resources {
                own.extend(resources.health(pod, container));
            }

            if !own.is_empty() {
                all.insert(container.name.clone(), own);
            }
        }
        all
    }

    /// Wakes the pods whose status may show a change that a device plugin reports. Runs until it is dropped.
    pub(super) async fn follow_plugins_health(self: Arc<Self>) {
        let Some(registry) = &self.device_registry else { return };
        loop {
            for uid in registry.next_affected_pods().await {
                self.wake(&uid);
            }
        }
    }

    /// Wakes the pods that have claims whenever a DRA driver reports a change. Runs until it is dropped.
    pub(super) async fn follow_claims_health(self: Arc<Self>) {
        let Some(resources) = &self.settings.dynamic_resources else { return };
        let mut changes = resources.drivers.health_changes();
        while changes.changed().await.is_ok() {
            for uid in resources.users() {
                self.wake(&uid);
            }
        }
    }
}
