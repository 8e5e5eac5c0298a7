//! The handle of a cluster: its kubeconfig and the processes of its hosts.

use std::path::PathBuf;

use crate::{ClusterSpec, Host, kubectl::Kubectl};
use xebec_machine::process::Slot;

/// A cluster under its directory, running or not.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The cluster's specification.
    pub spec: ClusterSpec,
}

impl Cluster {
    /// The cluster that `spec` describes.
    pub fn new(spec: ClusterSpec) -> Self {
        Self { spec }
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.spec.dir.join("kubeconfig")
    }

    /// kubectl as administrator.
    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new(&self.kubeconfig())
    }

    /// The component process of a host: a master, or a node agent.
    pub fn component(&self, host: &Host) -> Slot {
        Slot::new(&host.dir, host.role.component())
    }

    /// The container runtime of a worker.
    pub fn runtime(&self, host: &Host) -> Slot {
        Slot::new(&host.dir, "containerd")
    }

    pub(crate) fn balancer(&self) -> Slot {
        Slot::new(&self.spec.dir, "balancer")
    }
}
