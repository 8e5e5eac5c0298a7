//! Measures a pod's local storage against its limits.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt, path::PathBuf};

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{pod, storage_limits, validate::path_component};

use super::Kubelet;
use crate::volumes::Mounts;

/// The bytes allocated under a directory, without following symlinks or entering other file systems.
fn disk_usage(root: PathBuf) -> i64 {
    let device = fs::metadata(&root).map(|metadata| metadata.dev()).ok();
    let (mut dirs, mut blocks) = (vec![root], 0);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Some(metadata) = entry.metadata().ok().filter(|metadata| Some(metadata.dev()) == device) else {
                continue;
            };
            blocks += metadata.blocks();
            dirs.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    i64::try_from(blocks * 512).unwrap_or(i64::MAX)
}

impl Kubelet {
    /// The eviction message for a pod that exceeds a limit of local storage.
    pub(super) async fn exceeded_storage(&self, pod: &Pod, mounts: &Mounts) -> Option<String> {
        let empty_dirs = pod::spec(pod).volumes.iter().flatten().filter(|volume| volume.empty_dir.is_some());
        let volumes =
            empty_dirs.filter_map(|volume| Some((volume.name.clone(), mounts.get(&volume.name)?.path.clone())));
        let logs_dir = self.pod_logs_dir(pod);
        let logs = pod::long_running_containers(pod)
            .map(|each| (each.name.clone(), logs_dir.join(&*path_component(&each.name))));
        let dirs: [Vec<(String, PathBuf)>; 2] = [volumes.collect(), logs.collect()];
        let measure = |dirs: Vec<(String, PathBuf)>| -> BTreeMap<String, i64> {
            dirs.into_iter().map(|(name, dir)| (name, disk_usage(dir))).collect()
        };
        let [volumes, mut containers] = tokio::task::spawn_blocking(move || dirs.map(measure)).await.ok()?;
        match self.parts.runtime.writable_layers(pod::uid(pod)).await {
            Ok(layers) => layers.into_iter().for_each(|(name, bytes)| *containers.entry(name).or_default() += bytes),
            Err(error) => tracing::warn!(%error, "failed to get the size of writable layers"),
        }
        storage_limits::exceeded(pod, &volumes, &containers)
    }
}
