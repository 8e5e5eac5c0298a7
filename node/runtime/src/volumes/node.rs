//! All volumes of a real node: those in its own directories, and the persistent ones: local, NFS and CSI.

use std::{
    collections::HashSet,
    fs, io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{NFSVolumeSource, Node, Pod};
use parking_lot::Mutex;
use xebec_api::typed::{csi::LOCAL_DRIVER, local_volume};
use xebec_client::EventType;
use xebec_node_core::{
    env::{DownwardValues, Objects},
    pod,
};

use super::{
    HostVolumes, Mounted, Mounts, PodDirVolumes, VolumeError, VolumeRequest, Volumes,
    csi::{Csi, Source},
    local::LocalVolumes,
    mount_table, ownership,
    records::{Kind, Record, Records},
    request::set_up_all,
};
use crate::objects::Tokens;

pub(crate) struct NodeVolumes {
    pod_dirs: PodDirVolumes,
    pub(crate) csi: Csi,
    pub(crate) local: Arc<LocalVolumes>,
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
        deleted_retention: Duration,
    ) -> io::Result<Self> {
        let records = Arc::new(Records::open(data_dir.join("mounts.json"))?);
        let local = LocalVolumes::open(data_dir, node_name, client.clone(), records.clone(), deleted_retention)?;
        Ok(Self {
            pod_dirs: PodDirVolumes::new(kubelet_dir, earlier),
            csi: Csi::new(kubelet_dir.to_owned(), node_name, client, records.clone()),
            local: Arc::new(local),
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
        } else if let Some(volume) = &request.sources.persistent
            && local_volume::handle(volume).is_some()
        {
            let (path, _in_place) = self.local.prepare(volume).await?;
            self.mount_local(request, path, known).await?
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
        let Some(local) = request.persistent_spec().and_then(|spec| spec.local.as_ref()) else { return Ok(None) };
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

    /// Corrects the Node's list of volumes in use.
    pub(crate) async fn sync_with_node(&self, node: Option<&Node>) -> io::Result<()> {
        if let Some(node) = node {
            self.csi.check_in_use(node).await;
        }
        self.csi.report_in_use().await
    }
}

#[async_trait]
impl Volumes for NodeVolumes {
    fn disks_in_use(&self) -> Vec<String> {
        self.csi.in_use().into_iter().collect()
    }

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

    use super::*;
    use crate::{fake_api::FakeApi, objects::VolumeObjects};

    fn open(root: &Path) -> NodeVolumes {
        let (api, client) = FakeApi::start();
        api.lock().objects.insert("/api/v1/nodes/n".into(), json!({}));
        let earlier = HostVolumes { pods_dir: root.join("pods"), memory_dir: root.join("memory"), cgroups: None };
        NodeVolumes::open(earlier, root, root, "n", client, Duration::ZERO).unwrap()
    }

    fn add_user(volumes: &NodeVolumes, path: &Path) {
        let record = Record { is_complete: true, ..Record::new(path.to_owned(), Kind::Directory, false) };
        volumes.records.set("first", "data", Some(&record)).unwrap();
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
        let path = dir.path().join("shared");
        fs::create_dir(&path).unwrap();
        add_user(&volumes, &path);
        let group = fs::metadata(&path).unwrap().gid();

        let pod: Pod = from_value(json!({"spec": {"securityContext": {"fsGroup": group + 1}}})).unwrap();
        let request = VolumeRequest::new(Arc::new(pod), Default::default(), Default::default(), Default::default());
        volumes.apply_fs_group(&request, &path).await.unwrap();

        assert_eq!(fs::metadata(&path).unwrap().gid(), group);
        assert_eq!(request.events.lock()[0].1, "AlreadyMountedVolume");
    }
}
