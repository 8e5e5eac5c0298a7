//! Measures what the kubelet's pods and its node use, for eviction, `/stats/summary` and `/metrics/cadvisor`.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{pod, validate::path_component};

use super::Kubelet;
use crate::{
    cgroups::is_of_container,
    machine,
    runtime::{ContainerStats, RuntimeError},
    stats::{
        Container, PodStats, Sandbox, Snapshot,
        cgroup::CgroupStats,
        host::{self, DiskUsage, FileSystem},
    },
};

impl Kubelet {
    /// Whether images and writable layers are on another file system than the pods' directories.
    pub(crate) async fn has_separate_image_fs(&self) -> bool {
        let dir = self.settings.runtime.image_dir().await.ok().flatten();
        dir.is_some_and(|dir| FileSystem::of(&dir).id != FileSystem::of(self.root_dir()).id)
    }

    /// Walks the pods' directories, which may take seconds.
    pub(crate) async fn snapshot(self: &Arc<Self>) -> Result<Snapshot, RuntimeError> {
        let runtime = &self.settings.runtime;
        let sandbox_image = self.detected().await?.info.sandbox_image.clone().or(self.settings.sandbox_image.clone());
        Ok(Snapshot {
            pods: self.pod_stats(self.running_pods()).await?,
            time: Timestamp::now(),
            node_fs: FileSystem::of(self.root_dir()),
            image_fs: runtime.image_dir().await?.map(|dir| FileSystem::of(&dir)).unwrap_or_default(),
            images_bytes: runtime.images().await?.iter().map(|image| image.size_bytes).sum(),
            machine: self.machine_stats(),
            all_pods: self.cgroups().and_then(|cgroups| {
                Some((cgroups.root_path(), CgroupStats::read(|controller| cgroups.root_dir(controller))?))
            }),
            sandbox_image: sandbox_image.unwrap_or_default(),
            interfaces: host::interfaces("self"),
        })
    }

    /// CPU and memory are those by which pods are evicted; the root of cgroup v2 has no memory usage.
    pub(crate) fn machine_stats(&self) -> CgroupStats {
        let root = self.cgroups().and_then(|cgroups| CgroupStats::read(|controller| cgroups.hierarchy(controller)));
        let mut stats = root.unwrap_or_default();

        stats.created_seconds = machine::boot_seconds();
        stats.cpu.nanoseconds = machine::cpu_nanoseconds();
        stats.memory.working_set = machine::memory_used_bytes();
        stats.memory.usage = stats.memory.usage.max(stats.memory.working_set + stats.memory.inactive_file);
        stats.memory.limit = machine::memory_bytes().unsigned_abs();
        stats.memory.swap = machine::swap_used_bytes();
        stats.memory.swap_limit = machine::swap_bytes().unsigned_abs();
        stats
    }

    pub(crate) async fn pod_stats(self: &Arc<Self>, pods: Vec<Arc<Pod>>) -> Result<Vec<PodStats>, RuntimeError> {
        let volumes = futures::future::join_all(pods.iter().map(|pod| self.volume_meters.read(pod::uid(pod)))).await;
        let stats = self.pod_stats_without_volumes(pods).await?;
        Ok(stats.into_iter().zip(volumes).map(|(stats, volumes)| PodStats { volumes, ..stats }).collect())
    }

    pub(crate) async fn pod_stats_without_volumes(
        self: &Arc<Self>,
        pods: Vec<Arc<Pod>>,
    ) -> Result<Vec<PodStats>, RuntimeError> {
        let only = if let [pod] = pods.as_slice() { Some(pod::uid(pod)) } else { None };
        let containers = self.settings.runtime.container_stats(only).await?;

        let kubelet = self.clone();
        let measure = move || pods.into_iter().map(|pod| kubelet.measure(pod, &containers)).collect();
        tokio::task::spawn_blocking(measure).await.map_err(|error| RuntimeError::Failed(error.to_string()))
    }

    fn measure(&self, pod: Arc<Pod>, all: &[ContainerStats]) -> PodStats {
        let path = self.cgroup_parent(&pod);
        let dirs = self.cgroups().map(|cgroups| children(&cgroups.pod_dir("cpu", &pod))).unwrap_or_default();
        let read = |name: &str| {
            let cgroups = self.cgroups()?;
            CgroupStats::read(|controller| cgroups.pod_dir(controller, &pod).join(name))
        };
        let child = |id: &str| {
            let mut names = dirs.iter().filter_map(|dir| dir.file_name()?.to_str());
            let name = names.find(|name| is_of_container(name, id));
            (format!("{path}/{}", name.unwrap_or(id)), name.and_then(read))
        };

        let logs_dir = self.pod_logs_dir(&pod);
        let mut containers = Vec::new();
        for stats in all.iter().filter(|each| each.usage.pod_uid == pod::uid(&pod)) {
            let (path, cgroup) = child(&stats.id);
            let logs = DiskUsage::under(&logs_dir.join(&*path_component(&stats.usage.container)));
            let cgroup = with_runtime_stats(cgroup.unwrap_or_default(), stats);
            containers.push(Container { stats: stats.clone(), logs, path, cgroup });
        }
        containers.sort_by(|a, b| a.stats.usage.container.cmp(&b.stats.usage.container));

        let sandbox_id = self.sandbox_ids.lock().get(pod::uid(&pod)).cloned();
        let sandbox = sandbox_id.map(|id| {
            let (path, cgroup) = child(&id);
            Sandbox { id, path, cgroup }
        });

        // Any process of the pod shows its network namespace.
        let process = if pod::host_network(&pod) {
            None
        } else {
            dirs.iter().find_map(|dir| host::number(&dir.join("cgroup.procs")))
        };

        PodStats {
            cgroup: read("").unwrap_or_else(|| total(&containers)),
            sandbox: sandbox.unwrap_or_default(),
            interfaces: process.map(|pid| host::interfaces(&pid.to_string())).unwrap_or_default(),
            volumes: Vec::new(),
            containers,
            path,
            pod,
        }
    }
}

fn with_runtime_stats(mut cgroup: CgroupStats, stats: &ContainerStats) -> CgroupStats {
    cgroup.cpu.nanoseconds = stats.usage.cpu_nanoseconds;
    cgroup.memory.working_set = stats.usage.memory_bytes;
    cgroup.memory.usage = stats.memory_usage_bytes;
    cgroup.memory.rss = stats.rss_bytes;
    cgroup.memory.page_faults = stats.page_faults;
    cgroup.memory.major_page_faults = stats.major_page_faults;
    cgroup
}

/// For a pod without a cgroup.
fn total(containers: &[Container]) -> CgroupStats {
    let mut total = CgroupStats::default();
    for each in containers {
        total.cpu.nanoseconds += each.cgroup.cpu.nanoseconds;
        total.memory.working_set += each.cgroup.memory.working_set;
    }
    total
}

fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}
