//! What a kubelet derives from its settings, and detects from its runtime.

use std::{path::PathBuf, sync::Arc};

use k8s_openapi::api::core::v1::{Node, Pod};
use xebec_node_core::{
    cgroup::Driver, env::DownwardValues, pod, resolv::Resolv, resources::Amounts, status::Host,
    validate::path_component,
};

use super::Kubelet;
use crate::{
    cgroups::Cgroups,
    machine,
    runtime::{RuntimeError, RuntimeInfo},
};

/// What depends on the runtime's configuration. It is read once: a change of cgroup driver needs a restart of the node.
pub(crate) struct Detected {
    pub(crate) info: RuntimeInfo,
    pub(crate) host: Host,
    pub(crate) cgroups: Option<Cgroups>,
}

impl Kubelet {
    pub(crate) async fn detected(&self) -> Result<&Detected, RuntimeError> {
        let detect = || async {
            let info = self.settings.runtime.info().await?;
            let settings = &self.settings;
            let cgroups = self.settings.cgroups.clone().map(|options| {
                let driver = info.cgroup_driver.or(options.driver).or(info.likely_cgroup_driver);
                if options.driver.is_some() && options.driver != driver {
                    tracing::warn!("--cgroup-driver is overridden by the driver that the runtime reports");
                }
                Cgroups::new(options, driver.unwrap_or(Driver::Cgroupfs), &settings.cgroup_root, settings.cgroup_policy)
            });
            Ok(Detected { host: Host { ip: self.host_ip(), runtime_name: info.name.clone() }, cgroups, info })
        };

        self.detected.get_or_try_init(detect).await
    }

    pub(super) fn status_host(&self) -> &Host {
        &self.detected.get().expect("a worker detects the runtime before it observes its pod").host
    }

    pub(crate) fn cgroups(&self) -> Option<&Cgroups> {
        self.detected.get()?.cgroups.as_ref()
    }

    /// `None` until the runtime has responded, and for a kubelet that manages no cgroups.
    pub(crate) async fn cgroup_driver(&self) -> Option<Driver> {
        Some(self.detected().await.ok()?.cgroups.as_ref()?.driver)
    }

    pub(super) fn host_ip(&self) -> String {
        self.settings.node_ip.to_string()
    }

    pub(crate) fn cgroup_parent(&self, pod: &Pod) -> String {
        match self.cgroups() {
            Some(cgroups) => cgroups.parent(pod::qos_class(pod), pod::uid(pod)),
            None => {
                let root = self.settings.cgroup_root.trim_end_matches('/');
                format!("{root}/pod{}", path_component(pod::uid(pod)))
            }
        }
    }

    pub(super) fn host_ips(&self) -> Vec<String> {
        [self.settings.node_ip].into_iter().chain(self.settings.secondary_ip).map(|ip| ip.to_string()).collect()
    }

    pub(super) fn node(&self) -> Option<Arc<Node>> {
        self.settings.nodes.as_ref()?.get(&xebec_client::ObjectKey::cluster(&self.settings.node_name))
    }

    /// At least `cpu` and `memory`.
    pub(super) fn allocatable(&self) -> Amounts {
        let settings = &self.settings;
        let defaults = [("cpu".to_owned(), settings.cpu_milli), ("memory".to_owned(), settings.memory_bytes)];
        defaults.into_iter().chain(self.settings.allocatable.clone()).collect()
    }

    pub(super) fn downward_values(&self, pod_ips: Vec<String>) -> DownwardValues {
        DownwardValues {
            node_name: self.settings.node_name.clone(),
            host_ip: self.host_ip(),
            pod_ips,
            node_cpu_milli: self.settings.cpu_milli,
            node_memory_bytes: self.allocatable()["memory"],
        }
    }

    pub(super) fn host_resolv(&self, pod: &Pod) -> Resolv {
        match &self.settings.resolv_conf {
            None => self.settings.host_resolv.clone(),
            // It can reach a server on the host's loopback.
            Some(path) if pod::host_network(pod) => machine::read_resolv(path).unwrap_or_default(),
            Some(path) => machine::pod_resolv(path),
        }
    }

    /// The directory of a pod's logs (upstream's `BuildPodLogsDirectory`). A pod that an earlier version started keeps its
    /// directory under the data directory, where the runtime goes on writing.
    pub(crate) fn pod_logs_dir(&self, pod: &Pod) -> PathBuf {
        let name = format!("{}_{}_{}", pod::namespace(pod), pod::name(pod), pod::uid(pod));
        let own = self.settings.logs_dir().join(&*path_component(&name));
        match (&self.settings.pod_logs_dir, own.file_name()) {
            (Some(dir), Some(name)) if !own.exists() => dir.join(name),
            _ => own,
        }
    }
}
