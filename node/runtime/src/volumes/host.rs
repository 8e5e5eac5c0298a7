//! Volumes below the data directory, and Secrets below a directory that is a tmpfs already: the layout of earlier releases.

use std::{fs, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{
    env::{DownwardValues, Objects},
    pod,
    validate::path_component,
};

use super::{
    Mounted, Mounts, VolumeError, VolumeRequest, Volumes,
    directory::{self, Location},
    request::set_up_all,
};
use crate::objects::Tokens;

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
    pub(super) fn locate(&self, request: &VolumeRequest) -> Location {
        let VolumeRequest { pod, volume, .. } = request;
        if request.files.is_some() {
            let mut sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
            let is_secret = volume.secret.is_some()
                || sources.any(|source| {
                    source.secret.is_some()
                        || source.service_account_token.is_some()
                        || source.pod_certificate.is_some()
                });
            return Location { path: self.dir(pod, is_secret, "api", &volume.name), is_mount: false };
        }

        // A pod that release 0.1.0 started has its memory volumes in the shared directory.
        let shared = self.dir(pod, true, "empty-dir", &volume.name);
        if shared.exists() {
            return Location { path: shared, is_mount: false };
        }
        Location {
            path: self.dir(pod, false, "empty-dir", &volume.name),
            is_mount: directory::medium(volume).is_some(),
        }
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
        set_up_all(self, pod, objects, tokens, facts).await
    }

    async fn set_up(&self, request: Arc<VolumeRequest>) -> Result<Option<Mounted>, VolumeError> {
        directory::set_up(self.locate(&request), request).await.map(Some)
    }

    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError> {
        let uid = &*path_component(pod::uid(pod));
        let volumes = self.pods_dir.join(uid).join("volumes");
        directory::remove_all(vec![volumes.join("empty-dir"), volumes.join("api"), self.memory_dir.join(uid)]).await?;
        self.remove_cgroups(uid);
        Ok(())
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
            let volumes = volumes.clone();
            let pod = pod.clone();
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
