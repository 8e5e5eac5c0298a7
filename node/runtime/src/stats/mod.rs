//! The usage of pods and of the node, and the readers of the kernel's figures behind it.

pub(crate) mod cgroup;
mod disk_usage;
pub(crate) mod host;
pub(crate) mod stalls;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::eviction::PodUsage;

use self::{
    cgroup::CgroupStats,
    host::{DiskUsage, FileSystem, Interface},
};
use crate::runtime::ContainerStats;

/// A running container's usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Container {
    pub(crate) stats: ContainerStats,
    pub(crate) logs: DiskUsage,
    /// The path of its cgroup.
    pub(crate) path: String,
    /// With the runtime's own figures where it has them: a container in a virtual machine has no cgroup here.
    pub(crate) cgroup: CgroupStats,
}

/// A sandbox's usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sandbox {
    pub(crate) id: String,
    pub(crate) path: String,
    /// CRI-O runs no process for most sandboxes.
    pub(crate) cgroup: Option<CgroupStats>,
}

/// A volume's usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    pub(crate) name: String,
    /// The PersistentVolumeClaim behind it. Such a volume's usage is that of its whole file system.
    pub(crate) claim: Option<String>,
    pub(crate) used: DiskUsage,
    pub(crate) file_system: FileSystem,
    /// Whether it counts as the pod's ephemeral storage.
    pub(crate) is_ephemeral: bool,
}

/// A pod's usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodStats {
    pub(crate) pod: Arc<Pod>,
    /// The path of its cgroup.
    pub(crate) path: String,
    pub(crate) sandbox: Sandbox,
    pub(crate) containers: Vec<Container>,
    pub(crate) volumes: Vec<Volume>,
    /// Empty on the host's network.
    pub(crate) interfaces: Vec<Interface>,
    /// It is also charged for containers that have exited, and for what they left in a tmpfs.
    pub(crate) cgroup: CgroupStats,
}

/// The part of a pod's disk usage that is on one file system.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum DiskPart {
    All,
    LogsAndVolumes,
    WritableLayers,
}

impl PodStats {
    pub(crate) fn usage(&self) -> PodUsage {
        self.usage_of(DiskPart::All)
    }

    pub(crate) fn usage_of(&self, part: DiskPart) -> PodUsage {
        let mut disk = Vec::new();
        if part != DiskPart::WritableLayers {
            disk.extend(self.volumes.iter().filter(|volume| volume.is_ephemeral).map(|volume| volume.used));
            disk.extend(self.containers.iter().map(|each| each.logs));
        }
        if part != DiskPart::LogsAndVolumes {
            disk.extend(
                self.containers
                    .iter()
                    .map(|each| DiskUsage { bytes: each.stats.layer_bytes, inodes: each.stats.layer_inodes }),
            );
        }

        let of_containers = self.containers.iter().map(|each| each.stats.usage.memory_bytes).sum();
        PodUsage {
            memory_bytes: self.cgroup.memory.working_set.max(of_containers),
            disk_bytes: disk.iter().map(|each| each.bytes).sum(),
            inodes: disk.iter().map(|each| each.inodes).sum(),
            processes: self.cgroup.threads,
        }
    }
}

/// The usage of the node and all its pods at one time.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) time: Timestamp,
    pub(crate) pods: Vec<PodStats>,
    pub(crate) node_fs: FileSystem,
    pub(crate) image_fs: FileSystem,
    pub(crate) images_bytes: u64,
    pub(crate) machine: CgroupStats,
    /// The cgroup of all pods, and its path.
    pub(crate) all_pods: Option<(String, CgroupStats)>,
    pub(crate) sandbox_image: String,
    pub(crate) interfaces: Vec<Interface>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_split_by_file_system_and_includes_the_pods_own_memory() {
        let mut container = Container { logs: DiskUsage { bytes: 1, inodes: 0 }, ..Container::default() };
        container.stats.layer_bytes = 2;
        let mut stats = PodStats { containers: vec![container], ..PodStats::default() };
        stats.cgroup.memory.working_set = 9;

        let parts = [DiskPart::All, DiskPart::LogsAndVolumes, DiskPart::WritableLayers];
        assert_eq!(parts.map(|part| stats.usage_of(part).disk_bytes), [3, 1, 2]);
        assert_eq!(stats.usage().memory_bytes, 9);
    }
}
