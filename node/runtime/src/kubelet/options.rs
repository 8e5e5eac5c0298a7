//! The optional duties of a kubelet, and what it detects from its runtime.

use std::{path::PathBuf, sync::Arc};

use k8s_openapi::api::core::v1::{Node, Pod};
use xebec_node_core::{
    cgroup::Driver, env::DownwardValues, pod, resolv::Resolv, resources::Amounts, security::HostSecurity, status::Host,
    validate::path_component,
};

use super::Kubelet;
use crate::{
    DevicePlugins,
    cgroups::{CgroupOptions, Cgroups},
    credentials::NodeCredentials,
    machine,
    runtime::{RuntimeError, RuntimeInfo},
};

/// What a kubelet does beyond running containers; by default, nothing.
#[derive(Default)]
pub struct Options {
    /// What the host can enforce.
    pub security: HostSecurity,
    /// A cache with this kubelet's Node, against which pods are admitted.
    pub nodes: Option<xebec_client::Cache<Node>>,
    /// How to manage the cgroups of pods. Without it, only containers have limits.
    pub cgroups: Option<CgroupOptions>,
    /// Registry credentials for all pods.
    pub credentials: NodeCredentials,
    /// The limit of concurrent image pulls.
    pub parallel_pulls_max: Option<u16>,
    /// A `resolv.conf` to read for each sandbox, in place of [`super::Settings::host_resolv`].
    pub resolv_conf: Option<PathBuf>,
    /// Where logs are written, in place of [`super::Settings::logs_dir`].
    pub pod_logs_dir: Option<PathBuf>,
    /// Where a symlink to each container's log is kept.
    pub container_logs_dir: Option<PathBuf>,
    /// The directory, or the file, of static pod manifests.
    pub static_pod_path: Option<PathBuf>,
    /// Where device plugins register.
    pub device_plugins: Option<Arc<DevicePlugins>>,
    /// An image that is never garbage-collected, beside the runtime's own sandbox image.
    pub sandbox_image: Option<String>,
    /// Holds a container back until its pod's NetworkPolicies are enforced.
    pub network_policy: Option<std::sync::Arc<crate::Enforcer>>,
}

/// What depends on the runtime's configuration. It is read once: a change of cgroup driver needs a restart of the node.
pub(crate) struct Detected {
    pub(crate) info: RuntimeInfo,
    pub(crate) host: Host,
    pub(crate) cgroups: Option<Cgroups>,
}

impl Kubelet {
    pub(crate) async fn detected(&self) -> Result<&Detected, RuntimeError> {
        let detect = || async {
            let info = self.parts.runtime.info().await?;
            let settings = &self.parts.settings;
            let cgroups = self.options.cgroups.clone().map(|options| {
                let driver = info.cgroup_driver.or(options.driver).or(info.likely_cgroup_driver);
                if options.driver.is_some() && options.driver != driver {
                    tracing::warn!("--cgroup-driver is overridden by the driver that the runtime reports");
                }
                Cgroups::new(options, driver.unwrap_or(Driver::Cgroupfs), &settings.cgroup_root)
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

    pub(super) fn host_ip(&self) -> String {
        self.parts.settings.node_ip.to_string()
    }

    pub(crate) fn cgroup_parent(&self, pod: &Pod) -> String {
        match self.cgroups() {
            Some(cgroups) => cgroups.parent(pod::qos_class(pod), pod::uid(pod)),
            None => {
                let root = self.parts.settings.cgroup_root.trim_end_matches('/');
                format!("{root}/pod{}", path_component(pod::uid(pod)))
            }
        }
    }

    pub(super) fn host_ips(&self) -> Vec<String> {
        [self.parts.settings.node_ip].into_iter().chain(self.host.secondary_ip).map(|ip| ip.to_string()).collect()
    }

    pub(super) fn node(&self) -> Option<Arc<Node>> {
        self.options.nodes.as_ref()?.get(&xebec_client::ObjectKey::cluster(&self.parts.settings.node_name))
    }

    /// At least `cpu` and `memory`.
    pub(super) fn allocatable(&self) -> Amounts {
        let settings = &self.parts.settings;
        let defaults = [("cpu".to_owned(), settings.cpu_milli), ("memory".to_owned(), settings.memory_bytes)];
        defaults.into_iter().chain(self.host.allocatable.clone()).collect()
    }

    pub(super) fn downward_values(&self, pod_ips: Vec<String>) -> DownwardValues {
        DownwardValues { node_memory_bytes: self.allocatable()["memory"], ..self.parts.settings.facts(pod_ips) }
    }

    pub(super) fn host_resolv(&self, pod: &Pod) -> Resolv {
        match &self.options.resolv_conf {
            None => self.parts.settings.host_resolv.clone(),
            // It can reach a server on the host's loopback.
            Some(path) if pod::host_network(pod) => machine::read_resolv(path).unwrap_or_default(),
            Some(path) => machine::pod_resolv(path),
        }
    }

    /// The directory of a pod's logs. A pod that an earlier version started keeps its directory under the data directory,
    /// where the runtime goes on writing.
    pub(crate) fn pod_logs_dir(&self, pod: &Pod) -> PathBuf {
        let own = self.parts.settings.pod_logs_dir(pod::namespace(pod), pod::name(pod), pod::uid(pod));
        match (&self.options.pod_logs_dir, own.file_name()) {
            (Some(dir), Some(name)) if !own.exists() => dir.join(name),
            _ => own,
        }
    }
}
