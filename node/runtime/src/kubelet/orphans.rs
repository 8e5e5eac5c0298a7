//! Pods whose object went while the agent was away. Each gets a worker, which ends it like any deleted pod.

use std::{collections::BTreeSet, fs, sync::Arc};

use k8s_openapi::{
    api::core::v1::{Container, Lifecycle, Pod, PodSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use xebec_node_core::{actual::Actual, labels};

use super::{Kubelet, PodUpdate, worker};
use crate::runtime::{PodRef, RuntimeError};

impl Kubelet {
    /// Ends a pod that the runtime has.
    pub(super) fn adopt(self: &Arc<Self>, found: &PodRef) {
        let PodRef { uid, namespace, name } = found.clone();
        self.spawn_orphan(uid, ObjectMeta { name: Some(name), namespace: Some(namespace), ..Default::default() });
    }

    /// Ends a pod of which only files or mounts may be left.
    pub(crate) fn adopt_uid(self: &Arc<Self>, uid: String) {
        self.spawn_orphan(uid, ObjectMeta::default());
    }

    fn spawn_orphan(self: &Arc<Self>, uid: String, metadata: ObjectMeta) {
        self.workers.lock().entry(uid.clone()).or_insert_with(|| {
            tracing::info!(uid, pod = metadata.name, namespace = metadata.namespace, "terminating an orphaned pod");
            let pod =
                Arc::new(Pod { metadata: ObjectMeta { uid: Some(uid.clone()), ..metadata }, ..Default::default() });
            worker::spawn(self.clone(), uid, PodUpdate { pod, gone: true }, self.stop.child_token())
        });
    }

    /// The UIDs of the pods that have state on disk. Only the data directory is read: the kubelet directory may hold another
    /// kubelet's pods.
    pub(super) fn pods_on_disk(&self) -> BTreeSet<String> {
        let dirs = fs::read_dir(self.settings.data_dir.join("pods")).into_iter().flatten().flatten();
        dirs.filter_map(|dir| dir.file_name().into_string().ok())
            .chain(self.settings.allocations.read().pods())
            .collect()
    }

    /// As much of a spec as stopping needs, from the containers' annotations.
    pub(super) async fn orphan_spec(&self, actual: &Actual) -> Result<PodSpec, RuntimeError> {
        let host_network = actual.sandbox().map(|sandbox| sandbox.ips.is_empty());
        let mut spec = PodSpec { host_network, ..PodSpec::default() };

        for container in actual.alive() {
            let annotations = self.settings.runtime.container_details(&container.id).await?.annotations;
            let text = |name: &str| annotations.get(name).map_or("", String::as_str);
            spec.termination_grace_period_seconds = text(labels::GRACE_PERIOD).parse().ok();
            spec.containers.push(Container {
                name: container.name.clone(),
                ports: serde_json::from_str(text(labels::PORTS)).ok(),
                lifecycle: Some(Lifecycle {
                    pre_stop: serde_json::from_str(text(labels::PRE_STOP)).ok(),
                    ..Default::default()
                }),
                ..Default::default()
            });
        }
        Ok(spec)
    }
}
