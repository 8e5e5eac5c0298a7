//! Volumes on the host. Those that end with their pod are in `pod_dir`, the persistent ones in `node`, `local` and `csi`.

mod api_error;
mod atomic;
pub(crate) mod csi;
mod directory;
mod host;
mod host_path;
pub(crate) mod local;
mod locks;
mod meters;
pub(crate) mod mount_table;
mod node;
mod ownership;
mod pod_dir;
mod records;
mod removal;
mod request;
pub(crate) mod sub_path;

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{
    env::{DownwardValues, Objects},
    files,
};

pub use self::{host::HostVolumes, local::LocalVolumes, pod_dir::PodDirVolumes, request::VolumeRequest};
pub(crate) use self::{meters::VolumeMeters, node::NodeVolumes};
use crate::objects::{ObjectError, Tokens};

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

/// Why a volume is not in place.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// Its ConfigMaps, Secrets or claims are unavailable.
    #[error(transparent)]
    Objects(#[from] ObjectError),
    /// They lack what it needs.
    #[error("MountVolume.SetUp failed for volume {volume:?} : {source}")]
    Content {
        /// Its name.
        volume: String,
        /// What is missing.
        #[source]
        source: files::Error,
    },
    /// A file system operation failed.
    #[error("MountVolume.SetUp failed for volume {volume:?} : {source}")]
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
    /// Brings one volume in place and up to date; `None` if it has no path. Calls for different volumes may overlap.
    async fn set_up(&self, request: Arc<VolumeRequest>) -> Result<Option<Mounted>, VolumeError> {
        let mut pod = Pod::clone(&request.pod);
        pod.spec.get_or_insert_default().volumes = Some(vec![request.volume.clone()]);
        let mut mounts = self.mount(&pod, &request.sources.objects, &request.sources.tokens, &request.values).await?;
        Ok(mounts.remove(&request.volume.name))
    }
    /// Takes a pod's volumes away, and what they held.
    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError>;
    /// The unique names of the attached disks that may be mounted.
    fn disks_in_use(&self) -> Vec<String> {
        Vec::new()
    }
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
