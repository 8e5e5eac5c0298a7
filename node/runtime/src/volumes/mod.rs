//! Volumes on the host.
//!
//! Volumes are directories: those with Secrets or tokens under a directory that is already a tmpfs (`/run`), the others
//! under the data directory. An `emptyDir` in memory gets a tmpfs of its own.

mod atomic;
mod csi;
mod node;
mod ownership;
mod records;
pub(crate) mod sub_path;
mod tmpfs;

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{PermissionsExt, chown},
    path::PathBuf,
};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{HostPathVolumeSource, PersistentVolumeSpec, Pod, Volume};
use xebec_node_core::{
    byte_budget::{BuildError, ByteBudget},
    env::{DownwardValues, Objects},
    files::{self, Files, ProjectedToken},
    pod, resources,
    validate::path_component,
};

pub(crate) use self::node::NodeVolumes;
use crate::objects::ObjectError;

/// A volume that is in place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mounted {
    /// Where it is on the host.
    pub path: PathBuf,
    /// Whether containers may not write to it.
    pub read_only: bool,
}

/// A pod's volumes by name.
pub type Mounts = BTreeMap<String, Mounted>;

/// Tokens by their projections.
pub type Tokens = BTreeMap<ProjectedToken, String>;

/// Why a volume is not in place.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// Its ConfigMaps, Secrets or claims are unavailable.
    #[error(transparent)]
    Objects(#[from] ObjectError),
    /// They lack what it needs.
    #[error("MountVolume.SetUp failed for volume {volume:?}: {source}")]
    Content {
        /// Its name.
        volume: String,
        /// What is missing.
        #[source]
        source: files::Error,
    },
    /// A file system operation failed.
    #[error("MountVolume.SetUp failed for volume {volume:?}: {source}")]
    File {
        /// Its name.
        volume: String,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// A host path is not of the type that was asked for.
    #[error("hostPath type check failed: {path} is not {wanted}")]
    HostPath {
        /// The path.
        path: String,
        /// What it should be.
        wanted: &'static str,
    },
    /// No plugin here provides such a volume.
    #[error("no volume plugin matched for volume {0:?}")]
    Unsupported(String),
}

/// Puts volumes in place.
#[async_trait]
pub trait Volumes: Send + Sync + 'static {
    /// Brings all of a pod's volumes in place and up to date.
    async fn mount(
        &self,
        pod: &Pod,
        objects: &Objects,
        tokens: &Tokens,
        facts: &DownwardValues,
    ) -> Result<Mounts, VolumeError>;
    /// Takes a pod's volumes away, and what they held.
    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError>;
}

/// The volumes of hollow nodes, which mount nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct HollowVolumes;

#[async_trait]
impl Volumes for HollowVolumes {
    async fn mount(&self, _: &Pod, _: &Objects, _: &Tokens, _: &DownwardValues) -> Result<Mounts, VolumeError> {
        Ok(Mounts::new())
    }

    async fn unmount(&self, _: &Pod) -> Result<(), VolumeError> {
        Ok(())
    }
}

/// Volumes as directories of this host.
#[derive(Debug, Clone)]
pub struct HostVolumes {
    /// Under which pods have a directory each, on disk.
    pub pods_dir: PathBuf,
    /// Likewise, in memory.
    pub memory_dir: PathBuf,
    /// Cgroup hierarchies, and the cgroup of this node's pods in each: emptied ones are removed with the pod.
    pub cgroups: Option<(PathBuf, String)>,
}

impl HostVolumes {
    fn mount_one(
        &self,
        pod: &Pod,
        volume: &Volume,
        content: Option<Files>,
        objects: &Objects,
        node_memory_bytes: i64,
    ) -> Result<Mounted, VolumeError> {
        let failed = |source: io::Error| VolumeError::File { volume: volume.name.clone(), source };
        let group = pod::spec(pod).security_context.as_ref().and_then(|context| context.fs_group);
        if let Some(source) = &volume.host_path {
            return host_path(source, &volume.name);
        }
        if let Some(files) = content {
            let secret = volume.secret.is_some()
                || volume.projected.as_ref().is_some_and(|projected| {
                    let sources = projected.sources.iter().flatten();
                    sources.into_iter().any(|source| source.secret.is_some() || source.service_account_token.is_some())
                });
            let path = self.dir(pod, secret, "api", &volume.name);
            atomic::write(&path, &files, group).map_err(failed)?;
            return Ok(Mounted { path, read_only: true });
        }
        if let Some(source) = pod::claim_name(pod, volume).and_then(|claim| objects.volumes.get(&claim)) {
            return claimed(source, volume, group);
        }
        let Some(source) = &volume.empty_dir else {
            return Err(VolumeError::Unsupported(volume.name.clone()));
        };
        // A pod that release 0.1.0 started has its memory volumes in the shared directory.
        let shared = Some(self.dir(pod, true, "empty-dir", &volume.name)).filter(|path| path.exists());
        let path = shared.clone().unwrap_or_else(|| self.dir(pod, false, "empty-dir", &volume.name));
        if source.medium.as_deref() == Some("Memory") && shared.is_none() {
            let limits = [source.size_limit.as_ref().map(resources::whole_value), resources::pod_limit(pod, "memory")];
            let size_bytes = limits.into_iter().flatten().chain([node_memory_bytes]).filter(|limit| *limit > 0).min();
            tmpfs::ensure(&path, size_bytes.unwrap_or(0)).map_err(failed)?;
        } else if !path.exists() {
            fs::create_dir_all(&path).map_err(failed)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).map_err(failed)?;
        }
        if let Some(group) = group.and_then(|group| u32::try_from(group).ok()) {
            chown(&path, None, Some(group)).map_err(failed)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o2777)).map_err(failed)?;
        }
        Ok(Mounted { path, read_only: false })
    }

    fn dir(&self, pod: &Pod, in_memory: bool, kind: &str, name: &str) -> PathBuf {
        let root = if in_memory { &self.memory_dir } else { &self.pods_dir };
        root.join(&*path_component(pod::uid(pod))).join("volumes").join(kind).join(&*path_component(name))
    }

    fn remove_cgroups(&self, uid: &str) {
        let Some((root, parent)) = &self.cgroups else { return };
        let name = format!("{}/pod{uid}", parent.trim_start_matches('/'));
        // One hierarchy per controller with cgroup v1; with v2, the root is the hierarchy.
        let hierarchies = fs::read_dir(root).into_iter().flatten().filter_map(Result::ok).map(|entry| entry.path());
        for hierarchy in hierarchies.chain([root.clone()]) {
            let dir = hierarchy.join(&name);
            if dir.exists()
                && let Err(error) = fs::remove_dir(&dir)
            {
                tracing::debug!(dir = %dir.display(), %error, "failed to remove a pod's cgroup");
            }
        }
    }
}

#[async_trait]
impl Volumes for HostVolumes {
    async fn mount(
        &self,
        pod: &Pod,
        objects: &Objects,
        tokens: &Tokens,
        facts: &DownwardValues,
    ) -> Result<Mounts, VolumeError> {
        let dir = self.pods_dir.join(&*path_component(pod::uid(pod)));
        fs::create_dir_all(&dir).map_err(|source| VolumeError::File { volume: String::new(), source })?;
        let mut mounts = Mounts::new();
        let mut budget = ByteBudget::new(ByteBudget::VOLUMES_BYTES_MAX);
        for volume in pod::spec(pod).volumes.iter().flatten() {
            let content = files::volume_files_within(pod, volume, objects, tokens, facts, &mut budget);
            let content = content.map_err(|error| match error {
                BuildError::Invalid(source) => VolumeError::Content { volume: volume.name.clone(), source },
                other => VolumeError::File {
                    volume: volume.name.clone(),
                    source: io::Error::new(io::ErrorKind::FileTooLarge, other),
                },
            })?;
            mounts.insert(volume.name.clone(), self.mount_one(pod, volume, content, objects, facts.node_memory_bytes)?);
        }
        Ok(mounts)
    }

    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError> {
        let uid = &*path_component(pod::uid(pod));
        for dir in [self.pods_dir.join(uid).join("volumes"), self.memory_dir.join(uid)] {
            match tmpfs::unmount_all(&dir.join("empty-dir")).and_then(|()| fs::remove_dir_all(&dir)) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(VolumeError::File { volume: dir.display().to_string(), source });
                }
                _ => {}
            }
        }
        self.remove_cgroups(uid);
        Ok(())
    }
}

/// A PersistentVolume that is a path of this host. A real node mounts all but `hostPath` volumes itself.
fn claimed(source: &PersistentVolumeSpec, volume: &Volume, group: Option<i64>) -> Result<Mounted, VolumeError> {
    let read_only = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only).unwrap_or(false);
    if source.mount_options.as_ref().is_some_and(|options| !options.is_empty()) {
        let source = io::Error::other("spec.mountOptions of the PersistentVolume is not supported");
        return Err(VolumeError::File { volume: volume.name.clone(), source });
    }
    if let Some(source) = &source.host_path {
        return Ok(Mounted { read_only, ..host_path(source, &volume.name)? });
    }
    let Some(local) = &source.local else { return Err(VolumeError::Unsupported(volume.name.clone())) };
    let path = PathBuf::from(&local.path);
    let failed = |source: io::Error| VolumeError::File { volume: volume.name.clone(), source };
    // A missing path may be a disk that is not mounted; creating it would write to the wrong disk.
    fs::metadata(&path).map_err(failed)?;
    if let Some(group) = group.and_then(|group| u32::try_from(group).ok()).filter(|_| !read_only) {
        chown(&path, None, Some(group)).map_err(failed)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o2775)).map_err(failed)?;
    }
    Ok(Mounted { path, read_only })
}

fn host_path(source: &HostPathVolumeSource, volume: &str) -> Result<Mounted, VolumeError> {
    let path = PathBuf::from(&source.path);
    let failed = |source: io::Error| VolumeError::File { volume: volume.to_owned(), source };
    let wanted = match source.type_.as_deref().unwrap_or_default() {
        "DirectoryOrCreate" => {
            fs::create_dir_all(&path).map_err(failed)?;
            (path.is_dir(), "a directory")
        }
        "FileOrCreate" => {
            fs::OpenOptions::new().create(true).append(true).open(&path).map_err(failed)?;
            (path.is_file(), "a file")
        }
        "Directory" => (path.is_dir(), "a directory"),
        "File" => (path.is_file(), "a file"),
        "Socket" | "CharDevice" | "BlockDevice" => (path.exists() && !path.is_dir() && !path.is_file(), "a device"),
        _ => (true, ""),
    };
    match wanted {
        (true, _) => Ok(Mounted { path, read_only: false }),
        (false, wanted) => Err(VolumeError::HostPath { path: source.path.clone(), wanted }),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[tokio::test]
    async fn volumes_come_and_go_with_their_pod() {
        let dir = tempfile::tempdir().unwrap();
        let volumes =
            HostVolumes { pods_dir: dir.path().join("pods"), memory_dir: dir.path().join("memory"), cgroups: None };
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {"containers": [], "volumes": [
                {"name": "e", "emptyDir": {}}, {"name": "c", "configMap": {"name": "m"}},
                {"name": "h", "hostPath": {"path": "/etc", "type": "Directory"}}]},
        }))
        .unwrap();
        let mut objects = Objects::default();
        objects.config_maps.insert("m".into(), [("k".to_owned(), b"1".to_vec())].into());
        let mount = |objects: Objects| {
            let (volumes, pod) = (volumes.clone(), pod.clone());
            async move { volumes.mount(&pod, &objects, &Tokens::new(), &DownwardValues::default()).await.unwrap() }
        };
        let mounts = mount(objects.clone()).await;
        let file = mounts["c"].path.join("k");
        assert_eq!(fs::read_to_string(&file).unwrap(), "1");
        assert!(mounts["c"].read_only && !mounts["e"].read_only);
        assert_eq!(mounts["h"].path, Path::new("/etc"));
        let before = fs::read_link(mounts["c"].path.join("..data")).unwrap();
        objects.config_maps.get_mut("m").unwrap().insert("k".into(), b"2".to_vec());
        mount(objects).await;
        assert_eq!(fs::read_to_string(&file).unwrap(), "2", "updates reach the mounted volume");
        assert_ne!(fs::read_link(mounts["c"].path.join("..data")).unwrap(), before);
        volumes.unmount(&pod).await.unwrap();
        assert!(!mounts["e"].path.exists());
    }
}
