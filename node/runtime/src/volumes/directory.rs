//! The directory of an `emptyDir`, or of a volume that is made of API objects: on disk, in memory, or in huge pages.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Volume;
use nix::{
    errno::Errno,
    mount::{self, MsFlags},
};
use xebec_node_core::{files, huge_pages, resources};

use super::{Mounted, VolumeError, VolumeRequest, atomic, host_path, mount_table, ownership};

pub(super) struct Location {
    pub(super) path: PathBuf,
    /// Whether it is a file system of its own, whose size the kernel enforces.
    pub(super) is_mount: bool,
}

/// The medium of an `emptyDir` that is not on disk.
pub(super) fn medium(volume: &Volume) -> Option<&str> {
    volume.empty_dir.as_ref()?.medium.as_deref().filter(|medium| !medium.is_empty())
}

/// Sets a volume up at `location`, or checks the host path that it names.
pub(super) async fn set_up(location: Location, request: Arc<VolumeRequest>) -> Result<Mounted, VolumeError> {
    let shared = request.clone();
    let work = tokio::task::spawn_blocking(move || {
        if shared.files.is_none() && shared.volume.empty_dir.is_none() {
            return host_path::set_up(&shared);
        }
        fill(&location, &shared).map_err(|error| shared.failed(error))?;
        Ok(Mounted { path: location.path, read_only: shared.files.is_some() })
    });
    work.await.map_err(|error| request.failed(error.into()))?
}

fn fill(Location { path, is_mount }: &Location, request: &VolumeRequest) -> io::Result<()> {
    // The mode and the group are set once, since a container may change them.
    if !path.exists() {
        let unfinished = path.with_extension("new");
        fs::create_dir_all(&unfinished)?;
        ownership::set_dir_mode(&unfinished, 0o777, request.fs_group())?;
        fs::rename(unfinished, path)?;
    }
    if *is_mount && !mount_table::is_other_device(path)? {
        mount_medium(path, request)?;
    }

    let Some(content) = &request.files else { return Ok(()) };
    // The runtime cannot create a mount point in a read-only volume.
    for nested in files::nested_mount_points(&request.pod, &request.volume.name, content) {
        fs::create_dir_all(path.join(nested))?;
    }
    atomic::write(path, content, &files::owners(&request.pod, &request.volume), request.fs_group())
}

fn mount_medium(path: &Path, request: &VolumeRequest) -> io::Result<()> {
    let mount = |source: &str, kind: &str, options: String| {
        mount::mount(Some(source), path, Some(kind), MsFlags::empty(), Some(options.as_str()))
    };

    match medium(&request.volume) {
        None | Some("Memory") => {
            let own = request.volume.empty_dir.as_ref().and_then(|source| source.size_limit.as_ref());
            let limits = [
                own.map(resources::whole_value),
                resources::pod_limit(&request.pod, "memory"),
                Some(request.values.node_memory_bytes),
            ];
            let bytes = limits.into_iter().flatten().filter(|limit| *limit > 0).min().unwrap_or(0);

            match mount("tmpfs", "tmpfs", format!("size={bytes},noswap")) {
                // `noswap` needs Linux 6.4.
                Err(Errno::EINVAL) => mount("tmpfs", "tmpfs", format!("size={bytes}"))?,
                mounted => mounted?,
            }
            ownership::set_dir_mode(path, 0o1777, request.fs_group())
        }
        Some(medium) if medium.starts_with("HugePages") => {
            let Some(size) = huge_pages::medium_size(&request.pod, medium) else {
                return Err(io::Error::other(format!(
                    "medium {medium} must select one of the page sizes that the pod requests"
                )));
            };
            mount("nodev", "hugetlbfs", format!("pagesize={}", size.bytes()))?;
            ownership::set_dir_mode(path, 0o777, request.fs_group())
        }
        Some(medium) => Err(io::Error::other(format!("unknown storage medium {medium:?}"))),
    }
}

/// Removes directories of such volumes, with their data.
pub(super) async fn remove_all(dirs: Vec<PathBuf>) -> Result<(), VolumeError> {
    for dir in dirs.into_iter().filter(|dir| dir.exists()) {
        let volume = dir.display().to_string();
        let removed = tokio::task::spawn_blocking(move || {
            for entry in fs::read_dir(&dir)? {
                let path = entry?.path();
                if mount_table::is_other_device(&path)? {
                    mount_table::detach(&path)?;
                }
            }
            mount_table::remove_tree(&dir)
        });
        removed
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|source| VolumeError::File { volume, source })?;
    }
    Ok(())
}
