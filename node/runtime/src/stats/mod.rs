//! Measures what pods and the node use, for eviction, `/stats/summary` and `/metrics/cadvisor`.

mod disk_usage;
pub(crate) mod host;
pub(crate) mod stalls;
mod volumes;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{eviction::PodUsage, pod, validate::path_component};

pub(crate) use self::volumes::VolumeMeters;
use self::{
    host::{DiskUsage, FileSystem, Interface},
    stalls::Stalls,
};
use crate::{
    internal::runtime::{ContainerStats, RuntimeError},
    kubelet::Kubelet,
};

/// A running container's usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Container {
    pub(crate) stats: ContainerStats,
    pub(crate) logs: DiskUsage,
    /// Its cgroup's `cpu.stat`.
    pub(crate) cpu_stat: BTreeMap<String, u64>,
    /// See [`host::disk_io`]; by the path of the device.
    pub(crate) disk_io: BTreeMap<String, [u64; 4]>,
    pub(crate) swap_bytes: u64,
    pub(crate) oom_kills: u64,
    pub(crate) stalls: Stalls,
    pub(crate) processes: u64,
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
    pub(crate) cgroup: String,
    pub(crate) containers: Vec<Container>,
    pub(crate) volumes: Vec<Volume>,
    /// Empty on the host's network.
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) processes: u64,
    /// Of the pod's cgroup, which is also charged for what exited containers left in a tmpfs.
    pub(crate) working_set_bytes: Option<u64>,
    pub(crate) stalls: Stalls,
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
            memory_bytes: self.working_set_bytes.unwrap_or(0).max(of_containers),
            disk_bytes: disk.iter().map(|each| each.bytes).sum(),
            inodes: disk.iter().map(|each| each.inodes).sum(),
            processes: self.processes,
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
    /// Of the whole machine.
    pub(crate) stalls: Stalls,
    pub(crate) interfaces: Vec<Interface>,
}

impl Kubelet {
    /// Whether images and writable layers are on another file system than the pods' directories.
    pub(crate) async fn has_separate_image_fs(&self) -> bool {
        let dir = self.settings.runtime.image_dir().await.ok().flatten();
        dir.is_some_and(|dir| FileSystem::of(&dir).id != FileSystem::of(self.root_dir()).id)
    }

    /// Walks the pods' directories, which may take seconds.
    pub(crate) async fn snapshot(self: &Arc<Self>) -> Result<Snapshot, RuntimeError> {
        let runtime = &self.settings.runtime;
        let running = self.pods().into_iter().filter(|pod| !pod::has_ended(pod)).collect();
        Ok(Snapshot {
            pods: self.pod_stats(running).await?,
            time: Timestamp::now(),
            node_fs: FileSystem::of(self.root_dir()),
            image_fs: runtime.image_dir().await?.map(|dir| FileSystem::of(&dir)).unwrap_or_default(),
            images_bytes: runtime.images().await?.iter().map(|image| image.size_bytes).sum(),
            stalls: self.settings.cgroups.as_ref().map(|cgroups| Stalls::of(&cgroups.mount)).unwrap_or_default(),
            interfaces: host::interfaces("self"),
        })
    }

    pub(crate) async fn pod_stats(self: &Arc<Self>, pods: Vec<Arc<Pod>>) -> Result<Vec<PodStats>, RuntimeError> {
        let only = if let [pod] = pods.as_slice() { Some(pod::uid(pod)) } else { None };
        let containers = self.settings.runtime.container_stats(only).await?;
        let kubelet = self.clone();
        let volumes = futures::future::join_all(pods.iter().map(|pod| self.volume_meters.read(pod::uid(pod)))).await;

        let measure = move || {
            pods.into_iter().zip(volumes).map(|(pod, volumes)| kubelet.measure(pod, volumes, &containers)).collect()
        };
        tokio::task::spawn_blocking(measure).await.map_err(|error| RuntimeError::Failed(error.to_string()))
    }

    fn measure(&self, pod: Arc<Pod>, volumes: Vec<Volume>, all: &[ContainerStats]) -> PodStats {
        let cgroup = |controller: &str| self.cgroups().map(|cgroups| cgroups.pod_dir(controller, &pod));
        let by_cpu = cgroup("cpu").map(|dir| children(&dir)).unwrap_or_default();
        let logs = self.pod_logs_dir(&pod);

        let container = |stats: &ContainerStats| {
            // Each runtime and driver names a container's cgroup differently, but always with its ID.
            let own = by_cpu.iter().find(|dir| dir.to_string_lossy().contains(&stats.id));
            let own_in = |controller| Some(cgroup(controller)?.join(own?.file_name()?));
            let disk_io = own_in("blkio").map(|dir| host::disk_io(&dir)).unwrap_or_default();
            let memory = own_in("memory");
            Container {
                stats: stats.clone(),
                disk_io: disk_io.into_iter().map(|(number, counters)| (host::device_path(&number), counters)).collect(),
                logs: DiskUsage::under(&logs.join(&*path_component(&stats.usage.container))),
                cpu_stat: own.map(|dir| host::key_values(&dir.join("cpu.stat"))).unwrap_or_default(),
                swap_bytes: memory.as_deref().map_or(0, host::swap_bytes),
                oom_kills: memory.as_deref().map_or(0, host::oom_kills),
                stalls: own.map(|dir| Stalls::of(dir)).unwrap_or_default(),
                processes: own.map_or(0, |dir| host::processes_in(dir)),
            }
        };
        let mut containers: Vec<_> =
            all.iter().filter(|each| each.usage.pod_uid == pod::uid(&pod)).map(container).collect();
        containers.sort_by(|a, b| a.stats.usage.container.cmp(&b.stats.usage.container));

        // Any process of the pod shows its network namespace.
        let process = if pod::host_network(&pod) {
            None
        } else {
            by_cpu.iter().find_map(|dir| host::number(&dir.join("cgroup.procs")))
        };

        PodStats {
            cgroup: self.cgroup_parent(&pod),
            containers,
            volumes,
            working_set_bytes: cgroup("memory").and_then(|dir| host::working_set_bytes(&dir)),
            stalls: cgroup("cpu").map(|dir| Stalls::of(&dir)).unwrap_or_default(),
            interfaces: process.map(|pid| host::interfaces(&pid.to_string())).unwrap_or_default(),
            processes: cgroup("pids").and_then(|dir| host::number(&dir.join("pids.current"))).unwrap_or(0),
            pod,
        }
    }
}

fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_split_by_file_system_and_includes_the_pods_own_memory() {
        let mut container = Container { logs: DiskUsage { bytes: 1, inodes: 0 }, ..Container::default() };
        container.stats.layer_bytes = 2;
        let stats = PodStats { containers: vec![container], working_set_bytes: Some(9), ..PodStats::default() };

        let parts = [DiskPart::All, DiskPart::LogsAndVolumes, DiskPart::WritableLayers];
        assert_eq!(parts.map(|part| stats.usage_of(part).disk_bytes), [3, 1, 2]);
        assert_eq!(stats.usage().memory_bytes, 9);
    }
}
