//! Measures what pods and the node use, for eviction, `/stats/summary` and `/metrics/cadvisor`.

pub(crate) mod host;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{eviction::PodUsage, pod, validate::path_component};

use self::host::{DiskUsage, FileSystem, Interface};
use crate::{
    kubelet::Kubelet,
    runtime::{ContainerStats, RuntimeError},
};

/// A running container's usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Container {
    pub(crate) stats: ContainerStats,
    pub(crate) logs: DiskUsage,
    /// Its cgroup's `cpu.stat`.
    pub(crate) cpu_stat: BTreeMap<String, u64>,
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
}

impl PodStats {
    pub(crate) fn usage(&self) -> PodUsage {
        let volumes = self.volumes.iter().filter(|volume| volume.is_ephemeral).map(|volume| volume.used);
        let layer = |each: &Container| DiskUsage { bytes: each.stats.layer_bytes, inodes: each.stats.layer_inodes };
        let disk: Vec<_> = self.containers.iter().flat_map(|each| [each.logs, layer(each)]).chain(volumes).collect();
        PodUsage {
            memory_bytes: self.containers.iter().map(|each| each.stats.usage.memory_bytes).sum(),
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
    pub(crate) interfaces: Vec<Interface>,
}

impl Kubelet {
    /// Walks the pods' directories, which may take seconds.
    pub(crate) async fn snapshot(self: &Arc<Self>) -> Result<Snapshot, RuntimeError> {
        let runtime = &self.parts.runtime;
        let running = self.pods().into_iter().filter(|pod| !pod::has_ended(pod)).collect();
        Ok(Snapshot {
            pods: self.pod_stats(running).await?,
            time: Timestamp::now(),
            node_fs: FileSystem::of(&self.parts.settings.data_dir),
            image_fs: runtime.image_dir().await?.map(|dir| FileSystem::of(&dir)).unwrap_or_default(),
            images_bytes: runtime.images().await?.iter().map(|image| image.size_bytes).sum(),
            interfaces: host::interfaces("self"),
        })
    }

    pub(crate) async fn pod_stats(self: &Arc<Self>, pods: Vec<Arc<Pod>>) -> Result<Vec<PodStats>, RuntimeError> {
        let only = if let [pod] = pods.as_slice() { Some(pod::uid(pod)) } else { None };
        let (containers, kubelet) = (self.parts.runtime.container_stats(only).await?, self.clone());
        let measure = move || pods.into_iter().map(|pod| kubelet.measure(pod, &containers)).collect();
        tokio::task::spawn_blocking(measure).await.map_err(|error| RuntimeError::Failed(error.to_string()))
    }

    fn measure(&self, pod: Arc<Pod>, all: &[ContainerStats]) -> PodStats {
        let cgroup = |controller: &str| self.cgroups().map(|cgroups| cgroups.pod_dir(controller, &pod));
        let (by_cpu, logs) = (cgroup("cpu").map(|dir| children(&dir)).unwrap_or_default(), self.pod_logs_dir(&pod));
        let container = |stats: &ContainerStats| {
            // Each runtime and driver names a container's cgroup differently, but always with its ID.
            let own = by_cpu.iter().find(|dir| dir.to_string_lossy().contains(&stats.id));
            Container {
                stats: stats.clone(),
                logs: DiskUsage::under(&logs.join(&*path_component(&stats.usage.container))),
                cpu_stat: own.map(|dir| host::key_values(&dir.join("cpu.stat"))).unwrap_or_default(),
            }
        };
        let mut containers: Vec<_> =
            all.iter().filter(|each| each.usage.pod_uid == pod::uid(&pod)).map(container).collect();
        containers.sort_by(|a, b| a.stats.usage.container.cmp(&b.stats.usage.container));
        let process = by_cpu.iter().find_map(|dir| host::number(&dir.join("cgroup.procs")));
        let process = process.filter(|_| !pod::host_network(&pod));
        PodStats {
            cgroup: self.cgroup_parent(&pod),
            containers,
            volumes: self.measure_volumes(&pod),
            interfaces: process.map(|pid| host::interfaces(&pid.to_string())).unwrap_or_default(),
            processes: cgroup("pids").and_then(|dir| host::number(&dir.join("pids.current"))).unwrap_or(0),
            pod,
        }
    }

    fn measure_volumes(&self, pod: &Pod) -> Vec<Volume> {
        let mounts = self.mounts.lock().get(pod::uid(pod)).cloned().unwrap_or_default();
        let volumes = pod::spec(pod).volumes.iter().flatten().filter(|volume| volume.host_path.is_none());
        let node_device = FileSystem::of(&self.parts.settings.data_dir).id;
        let measured = volumes.filter_map(|volume| {
            let path = &mounts.get(&volume.name)?.path;
            let (claim, file_system) = (pod::claim_name(pod, volume), FileSystem::of(path));
            let used = if claim.is_some() { file_system.used } else { DiskUsage::under(path) };
            let is_ephemeral = claim.is_none() && file_system.id == node_device;
            Some(Volume { name: volume.name.clone(), claim, used, file_system, is_ephemeral })
        });
        measured.collect()
    }
}

fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}
