//! A pod's directories, and the files in them that are no volumes.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{actual::Container, pod, validate::path_component};

use super::{Kubelet, LogPaths};
use crate::{
    runtime::RuntimeError,
    volumes::{mount_table, sub_path},
};

const SUB_PATHS: &str = "volume-subpaths";

impl Kubelet {
    /// The directory that holds `pods`; its file system is the one that eviction calls `nodefs`.
    pub(crate) fn root_dir(&self) -> &Path {
        self.settings.kubelet_dir.as_ref().unwrap_or(&self.settings.data_dir)
    }

    pub(super) fn pod_dir(&self, uid: &str) -> PathBuf {
        self.root_dir().join("pods").join(&*path_component(uid))
    }

    pub(super) fn create_pod_dirs(&self, uid: &str) -> io::Result<()> {
        // First the one by which an orphan's files are found.
        for dir in [self.settings.pod_dir(uid), self.pod_dir(uid).join("volumes")] {
            fs::DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
        }
        Ok(())
    }

    /// Where the `subPath` of a container's mount with this index is bind-mounted.
    pub(super) fn sub_path_target(&self, uid: &str, volume: &str, container: &str, index: usize) -> PathBuf {
        self.pod_dir(uid).join(SUB_PATHS).join(format!(
            "{}/{}/{index}",
            path_component(volume),
            path_component(container)
        ))
    }

    pub(super) async fn unpin_sub_paths(&self, uid: &str) -> io::Result<()> {
        let of_earlier_release = self.settings.data_dir.join(SUB_PATHS).join(&*path_component(uid));
        for (dir, depth) in [(self.pod_dir(uid).join(SUB_PATHS), 3), (of_earlier_release, 1)] {
            if dir.exists() {
                tokio::task::spawn_blocking(move || sub_path::unpin_all(&dir, depth)).await??;
            }
        }
        Ok(())
    }

    /// Where a container's termination message is on the host.
    pub(super) fn termination_file(&self, uid: &str, container: &str, restart_count: u32) -> PathBuf {
        let name = format!("containers/{}/{restart_count}.termination", path_component(container));
        let of_earlier_release = self.settings.pod_dir(uid).join(&name);
        if of_earlier_release.exists() { of_earlier_release } else { self.pod_dir(uid).join(name) }
    }

    /// Removes a container that does not run, with its logs.
    pub(super) async fn remove_container(&self, pod: &Pod, container: &Container) -> Result<(), RuntimeError> {
        self.settings.runtime.remove_container(&container.id).await?;

        let logs = LogPaths::of(self, pod, &container.name, container.restart_count);
        self.unlink_logs(&logs.current());

        let termination_file = self.termination_file(pod::uid(pod), &container.name, container.restart_count);
        for path in logs.all().into_iter().chain([termination_file]) {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "failed to remove a file of a dead container");
            }
        }
        Ok(())
    }

    /// Removes a deleted pod's directories. After a failure, they are found again as an orphan's.
    pub(super) async fn remove_pod_files(self: &Arc<Self>, uid: &str) {
        // By the UID alone: an orphan's name may be unknown.
        let roots = self.settings.pod_logs_dir.clone().into_iter().chain([self.settings.logs_dir()]);
        let mut dirs: Vec<PathBuf> =
            roots.flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path()).collect();
        dirs.retain(|dir| dir.to_string_lossy().ends_with(&format!("_{uid}")));
        for logs in &dirs {
            self.unlink_logs(logs);
        }

        dirs.extend([self.pod_dir(uid), self.settings.pod_dir(uid)]);
        let removed =
            tokio::task::spawn_blocking(move || dirs.iter().try_for_each(|dir| mount_table::remove_tree(dir))).await;
        if let Err(error) = removed.unwrap_or_else(|error| Err(error.into())) {
            tracing::warn!(uid, %error, "failed to remove a directory of a deleted pod");
        }
    }
}
