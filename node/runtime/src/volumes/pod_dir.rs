//! Upstream's layout, `pods/UID/volumes/PLUGIN/NAME`, in which backup tools and CSI drivers look for volumes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Pod, Volume};
use xebec_node_core::{
    env::{DownwardValues, Objects},
    pod,
    validate::path_component,
};

use super::{
    HostVolumes, Mounted, Mounts, VolumeError, VolumeRequest, Volumes,
    directory::{self, Location},
    request::set_up_all,
};
use crate::objects::Tokens;

/// The plugins whose data ends with the pod.
const EPHEMERAL_PLUGINS: [&str; 5] = ["configmap", "downward-api", "empty-dir", "projected", "secret"];

/// Host paths, and the volumes in a pod's own directory.
#[derive(Debug, Clone)]
pub struct PodDirVolumes {
    pods_dir: PathBuf,
    earlier: HostVolumes,
}

impl PodDirVolumes {
    /// Volumes below `kubelet_dir`. One that exists in the `earlier` layout stays there, since containers have it mounted.
    pub fn new(kubelet_dir: &Path, earlier: HostVolumes) -> Self {
        Self { pods_dir: kubelet_dir.join("pods"), earlier }
    }

    /// `kind` is `volumes` or `volumeDevices`.
    pub(super) fn plugin_dir(&self, pod: &Pod, kind: &str, plugin: &str) -> PathBuf {
        self.pods_dir.join(&*path_component(pod::uid(pod))).join(kind).join(format!("kubernetes.io~{plugin}"))
    }

    pub(super) fn volume_dir(&self, request: &VolumeRequest, plugin: &str) -> PathBuf {
        self.plugin_dir(&request.pod, "volumes", plugin).join(request.dir_name())
    }

    fn locate(&self, request: &VolumeRequest) -> Location {
        let earlier = self.earlier.locate(request);
        if earlier.path.exists() {
            return earlier;
        }

        let (plugin, is_mount) = match &request.volume {
            Volume { config_map: Some(_), .. } => ("configmap", false),
            Volume { downward_api: Some(_), .. } => ("downward-api", true),
            Volume { projected: Some(_), .. } => ("projected", true),
            Volume { secret: Some(_), .. } => ("secret", true),
            other => ("empty-dir", directory::medium(other).is_some()),
        };
        Location { path: self.volume_dir(request, plugin), is_mount }
    }
}

#[async_trait]
impl Volumes for PodDirVolumes {
    async fn mount(
        &self,
        pod: &Pod,
        objects: &Objects,
        tokens: &Tokens,
        facts: &DownwardValues,
    ) -> Result<Mounts, VolumeError> {
        set_up_all(self, pod, objects, tokens, facts).await
    }

    async fn set_up(&self, request: Arc<VolumeRequest>) -> Result<Option<Mounted>, VolumeError> {
        directory::set_up(self.locate(&request), request).await.map(Some)
    }

    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError> {
        directory::remove_all(EPHEMERAL_PLUGINS.map(|plugin| self.plugin_dir(pod, "volumes", plugin)).into()).await?;
        self.earlier.unmount(pod).await
    }
}
