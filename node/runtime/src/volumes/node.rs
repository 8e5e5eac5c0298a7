//! All volumes of a real node: those in its own directories, and the persistent ones: local, NFS and CSI.

use std::{
    collections::HashSet,
    fs, io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{NFSVolumeSource, Node, Pod};
use parking_lot::Mutex;
use xebec_api::typed::csi::LOCAL_DRIVER;
use xebec_client::EventType;
use xebec_node_core::{
    env::{DownwardValues, Objects},
    pod,
};

use super::{
    HostVolumes, Mounted, Mounts, PodDirVolumes, VolumeError, VolumeRequest, Volumes,
    csi::{Csi, Source},
    deletions,
    local::LocalDirs,
    mount_table, ownership,
    records::{Kind, Record, Records},
    request::set_up_all,
};
use crate::objects::Tokens;

pub(crate) struct NodeVolumes {
    pod_dirs: PodDirVolumes,
    pub(crate) csi: Csi,
    local: LocalDirs,
    records: Arc<Records>,
    /// The pod UIDs and names of the volumes that this process has set up. Others are set up again, since the machine may have
    /// rebooted.
    ready: Mutex<HashSet<(String, String)>>,
}

impl NodeVolumes {
    pub(crate) fn open(
        earlier: HostVolumes,
        data_dir: &Path,
        kubelet_dir: &Path,
        node_name: &str,
        client: kube::Client,
    ) -> io::Result<Self> {
        let records = Arc::new(Records::open(data_dir.join("mounts.json"))?);
        Ok(Self {
            pod_dirs: PodDirVolumes::new(kubelet_dir, earlier),
            csi: Csi::new(kubelet_dir.to_owned(), node_name, client, records.clone()),
            local: LocalDirs::open(data_dir)?,
            records,
            ready: Mutex::default(),
        })
    }

    /// Sets up a CSI, NFS or local volume; `None` for any other. A volume that has a record keeps the paths in it.
    async fn set_up_persistent(&self, request: &VolumeRequest) -> io::Result<Option<Record>> {
        let key = (pod::uid(&request.pod).to_owned(), request.volume.name.clone());
        let known = self.records.of(&key.0).remove(&key.1);
        let source = Source::of(request).filter(|source| source.driver != LOCAL_DRIVER);

        if let Some(record) = &known
            && self.ready.lock().contains(&key)
        {
            if let Some(source) = &source {
                self.csi.refresh(request, record, source).await?;
            }
            return Ok(known);
        }

        let spec = request.persistent_spec();
        let mut record = if let Some(source) = &source {
            self.csi.publish(request, source, &self.pod_dirs.volume_dir(request, "csi"), known).await?
        } else if let Some(nfs) = request.volume.nfs.as_ref().or(spec.and_then(|spec| spec.nfs.as_ref())) {
            self.mount_nfs(request, nfs, known).await?
        } else if let Some(path) = self.local_path(request).await? {
            self.mount_local(request, path, known).await?
        } else {
            return Ok(None);
        };
        if request.is_block() {
            self.link_device(request, if source.is_some() { "csi" } else { "local-volume" }, &record.target)?;
        }

        record.is_complete = true;
        self.records.save(request, &record)?;
        self.ready.lock().insert(key);
        Ok(Some(record))
    }

    fn link_device(&self, request: &VolumeRequest, plugin: &str, device: &Path) -> io::Result<()> {
        let dir = self.pod_dirs.plugin_dir(&request.pod, "volumeDevices", plugin);
        fs::create_dir_all(&dir)?;
        let link = dir.join(request.dir_name());
        if link.is_symlink() { Ok(()) } else { symlink(device, link) }
    }

    async fn mount_nfs(
        &self,
        request: &VolumeRequest,
        nfs: &NFSVolumeSource,
        known: Option<Record>,
    ) -> io::Result<Record> {
        let record = known.unwrap_or_else(|| self.nfs_record(request, nfs));
        self.records.save(request, &record)?;

        let mut options = mount_options(request);
        options.extend(record.read_only.then(|| "ro".to_owned()));
        mount_table::mount("nfs", &options, &nfs_source(nfs), &record.target).await?;
        Ok(record)
    }

    fn nfs_record(&self, request: &VolumeRequest, nfs: &NFSVolumeSource) -> Record {
        let read_only = request.is_read_only_claim() || nfs.read_only == Some(true);
        let target = self.pod_dirs.volume_dir(request, "nfs");
        Record { source: Some(nfs_source(nfs).into()), ..Record::new(target, Kind::Mount, read_only) }
    }

    async fn mount_local(&self, request: &VolumeRequest, path: PathBuf, known: Option<Record>) -> io::Result<Record> {
        let read_only = request.is_read_only_claim();
        if request.is_block() {
            return Ok(Record::new(path, Kind::Directory, read_only));
        }

        // A volume of the class `local` is a CSI volume in the API, so tools look for it among those.
        let target = if request.persistent_spec().is_some_and(|spec| spec.csi.is_some()) {
            self.pod_dirs.volume_dir(request, "csi").join("mount")
        } else {
            self.pod_dirs.volume_dir(request, "local-volume")
        };

        let record =
            Record { source: Some(path.clone()), ..known.unwrap_or(Record::new(target, Kind::Mount, read_only)) };
        self.records.save(request, &record)?;
        if record.kind == Kind::Mount {
            let options = [mount_options(request), vec!["bind".to_owned()]].concat();
            mount_table::mount("none", &options, &path.to_string_lossy(), &record.target).await?;
        }

        if !read_only && !record.is_complete {
            self.apply_fs_group(request, &path).await?;
        }
        Ok(record)
    }

    /// Only the first pod changes the group: a second one would take the files from it.
    async fn apply_fs_group(&self, request: &VolumeRequest, path: &Path) -> io::Result<()> {
        if !self.records.list().iter().any(|other| other.is_complete && !other.read_only && other.uses(path)) {
            return ownership::apply(&request.pod, path).await;
        }

        let current = tokio::fs::metadata(path).await?.gid();
        if let Some(wanted) = request.fs_group().filter(|wanted| *wanted != current) {
            let name = request.dir_name();
            let message = format!(
                "The requested fsGroup is {wanted}, but the volume {name} has GID {current}. The volume may not be shareable."
            );
            request.event(EventType::Warning, "AlreadyMountedVolume", message);
        }
        Ok(())
    }

    async fn local_path(&self, request: &VolumeRequest) -> io::Result<Option<PathBuf>> {
        let Some(spec) = request.persistent_spec() else { return Ok(None) };
        if let Some(csi) = &spec.csi {
            let created =
                request.sources.persistent.as_ref().and_then(|bound| bound.metadata.creation_timestamp.as_ref());
            return self.local.ensure(&csi.volume_handle, created.map(|time| time.0.into())).map(Some);
        }

        let Some(local) = &spec.local else { return Ok(None) };
        // A missing path may be a disk that is not mounted; creating it would write to the wrong disk.
        let problem = match tokio::fs::metadata(&local.path).await {
            Err(error) => error.to_string(),
            Ok(found) if found.is_dir() != request.is_block() => return Ok(Some(local.path.clone().into())),
            Ok(_) if request.is_block() => "not a block device".to_owned(),
            Ok(_) => "not a directory; format and mount a device first".to_owned(),
        };
        Err(io::Error::other(format!("{}: {problem}", local.path)))
    }

    /// Tries all of a pod's volumes at once, so that one absent driver keeps no other volume attached.
    async fn tear_down(&self, uid: &str) -> Result<(), VolumeError> {
        self.ready.lock().retain(|(owner, _)| owner != uid);
        let all = self.records.of(uid).into_iter().map(|(name, record)| async move {
            let result = match &record.kind {
                Kind::Csi(volume) => self.csi.unpublish(uid, &name, &record.target, volume).await,
                Kind::Mount => {
                    mount_table::unmount(&record.target).await.and_then(|()| self.records.set(uid, &name, None))
                }
                Kind::Directory => self.records.set(uid, &name, None),
            };
            result.map_err(|source| VolumeError::File { volume: name, source })
        });
        futures::future::join_all(all).await.into_iter().collect()
    }

    /// The UIDs of the pods that have persistent volumes here.
    pub(crate) fn pods(&self) -> Vec<String> {
        self.records.pods()
    }

    /// Deletes the local volumes that the Node orders deleted, and corrects its list of volumes in use. Returns the first error.
    pub(crate) async fn sync_with_node(&self, node: Option<&Node>) -> io::Result<()> {
        if let Some(node) = node {
            self.csi.check_in_use(node).await;
        }

        let deleted = self.delete_local(node).await;
        let reported = self.csi.report_in_use().await;
        deleted.and(reported)
    }

    /// Carries out the orders in the Node's annotations, and returns the first error.
    async fn delete_local(&self, node: Option<&Node>) -> io::Result<()> {
        let mut result = Ok(());
        for handle in node.map(deletions::ordered).unwrap_or_default() {
            let deleted = self.delete_unless_used(handle).await;
            result = result.and(deleted.map_err(|error| io::Error::other(format!("volume {handle}: {error}"))));
        }
        result
    }

    async fn delete_unless_used(&self, handle: &str) -> io::Result<()> {
        if self.records.list().iter().any(|record| record.uses(&self.local.path(handle))) {
            return Ok(());
        }

        let local = self.local.clone();
        let owned = handle.to_owned();
        tokio::task::spawn_blocking(move || local.delete(&owned)).await??;
        tracing::info!(volume = handle, "local volume deleted");

        deletions::confirm(&self.csi.client, &self.csi.node_name, handle).await
    }
}

#[async_trait]
impl Volumes for NodeVolumes {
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
        match self.set_up_persistent(&request).await.map_err(|error| request.failed(error))? {
            Some(record) => Ok(Some(Mounted { path: record.target, read_only: record.read_only })),
            None => self.pod_dirs.set_up(request).await,
        }
    }

    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError> {
        let (persistent, ephemeral) = tokio::join!(self.tear_down(pod::uid(pod)), self.pod_dirs.unmount(pod));
        persistent.and(ephemeral)
    }
}

fn mount_options(request: &VolumeRequest) -> Vec<String> {
    request.persistent_spec().and_then(|spec| spec.mount_options.clone()).unwrap_or_default()
}

fn nfs_source(NFSVolumeSource { server, path, .. }: &NFSVolumeSource) -> String {
    if server.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{server}]:{path}") } else { format!("{server}:{path}") }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use xebec_api::typed::csi::DELETE_LOCAL_PREFIX;

    use super::*;
    use crate::{fake_api::FakeApi, objects::VolumeObjects};

    fn open(root: &Path) -> NodeVolumes {
        let (api, client) = FakeApi::start();
        api.lock().objects.insert("/api/v1/nodes/n".into(), json!({}));
        let earlier = HostVolumes { pods_dir: root.join("pods"), memory_dir: root.join("memory"), cgroups: None };
        NodeVolumes::open(earlier, root, root, "n", client).unwrap()
    }

    fn add_user(volumes: &NodeVolumes, path: &Path) {
        let record = Record { is_complete: true, ..Record::new(path.to_owned(), Kind::Directory, false) };
        volumes.records.set("first", "data", Some(&record)).unwrap();
    }

    #[tokio::test]
    async fn a_failed_deletion_blocks_no_other_and_a_volume_in_use_stays() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = open(dir.path());
        let [free, used] = ["free", "used"].map(|handle| volumes.local.ensure(handle, None).unwrap());
        add_user(&volumes, &used);
        fs::write(volumes.local.path("broken"), "not a directory").unwrap();

        let orders = ["broken", "free", "used"].map(|handle| (format!("{DELETE_LOCAL_PREFIX}{handle}"), String::new()));
        let mut node = Node::default();
        node.metadata.annotations = Some(orders.into());

        let error = volumes.delete_local(Some(&node)).await.unwrap_err();
        assert!(error.to_string().starts_with("volume broken: "), "{error}");
        assert_eq!([free.exists(), used.exists()], [false, true]);
    }

    #[tokio::test]
    async fn a_read_write_once_pod_export_has_one_pod_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = open(dir.path());
        let save = |uid: &str, path: &str| {
            let pod: Pod = from_value(json!({"metadata": {"uid": uid}})).unwrap();
            let persistent = from_value(json!({"spec": {"accessModes": ["ReadWriteOncePod"]}})).unwrap();
            let sources = VolumeObjects { persistent, ..Default::default() };
            let request = VolumeRequest::new(Arc::new(pod), Default::default(), sources, Default::default());
            let nfs = from_value(json!({"server": "nfs.invalid", "path": path})).unwrap();
            volumes.records.save(&request, &volumes.nfs_record(&request, &nfs))
        };

        save("first", "/one").unwrap();
        assert_eq!(save("second", "/one").unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        save("third", "/another").unwrap();
    }

    #[tokio::test]
    async fn a_second_pod_leaves_the_group_of_a_local_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = open(dir.path());
        let path = volumes.local.ensure("shared", None).unwrap();
        add_user(&volumes, &path);
        let group = fs::metadata(&path).unwrap().gid();

        let pod: Pod = from_value(json!({"spec": {"securityContext": {"fsGroup": group + 1}}})).unwrap();
        let request = VolumeRequest::new(Arc::new(pod), Default::default(), Default::default(), Default::default());
        volumes.apply_fs_group(&request, &path).await.unwrap();

        assert_eq!(fs::metadata(&path).unwrap().gid(), group);
        assert_eq!(request.events.lock()[0].1, "AlreadyMountedVolume");
    }
}
