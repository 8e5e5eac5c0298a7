//! All volumes of a real node: those in its own directories, and the persistent ones: local, NFS and CSI.

use std::{
    collections::HashSet,
    fs, io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{NFSVolumeSource, Node, PersistentVolumeSpec, Pod, Volume};
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;
use tokio::process::Command;
use xebec_api::typed::csi::{DELETE_LOCAL_PREFIX, LOCAL_DRIVER};
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::{
    env::{DownwardValues, Objects},
    pod,
    validate::path_component,
};

use super::{
    HostVolumes, Mounted, Mounts, Tokens, VolumeError, Volumes,
    csi::{Csi, Source},
    ownership,
    records::{Kind, Record, Records},
};
use crate::{Flags, kubelet::Kubelet, process};

/// Time between two looks for orphaned volumes and for local volumes to delete.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure of that.
const MAINTENANCE_RETRY: Duration = Duration::from_secs(30);
/// Time for `mount` and `umount`.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct NodeVolumes {
    host: HostVolumes,
    csi: Csi,
    records: Arc<Records>,
    /// Has a directory for each local volume.
    local_dir: PathBuf,
    /// The targets that this process has set up. Others are set up again, since the machine may have rebooted.
    ready: Mutex<HashSet<PathBuf>>,
}

impl NodeVolumes {
    pub(crate) fn open(host: HostVolumes, flags: &Flags, node_name: &str, client: kube::Client) -> io::Result<Self> {
        let records = Arc::new(Records::open(flags.data_dir.join("mounts.json"))?);
        let csi = Csi::new(flags.kubelet_dir.clone(), node_name, client, records.clone());
        Ok(Self { host, csi, records, local_dir: flags.data_dir.join("volumes"), ready: Mutex::default() })
    }

    /// `None` for a volume that is the host's business.
    async fn mount_one(&self, pod: &Pod, volume: &Volume, objects: &Objects) -> io::Result<Option<Mounted>> {
        let claim = pod::claim_name(pod, volume);
        let spec = claim.as_ref().and_then(|claim| objects.volumes.get(claim));
        let read_only = volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true));
        let source = match (claim.as_deref().zip(spec), &volume.csi) {
            (Some((claim, spec)), _) => {
                Source::persistent(claim, spec, read_only).filter(|source| source.driver != LOCAL_DRIVER)
            }
            (None, Some(inline)) => Some(Source::inline(pod, &volume.name, inline)),
            (None, None) => None,
        };
        let known = self.records.of(pod::uid(pod)).remove(&volume.name);
        let mut record = match (known.as_ref().filter(|known| self.ready.lock().contains(&known.target)), &source) {
            (Some(ready), source) => {
                if let Some(source) = source {
                    self.csi.refresh(pod, ready, source).await;
                }
                return Ok(Some(Mounted { path: ready.target.clone(), read_only: ready.read_only }));
            }
            (None, Some(source)) => {
                self.csi.publish(pod, &volume.name, source, known.is_some_and(|known| known.is_complete)).await?
            }
            (None, None) => match self.set_up(pod, volume, spec, read_only, known).await? {
                Some(record) => record,
                None => return Ok(None),
            },
        };
        record.is_complete = true;
        self.records.set(pod::uid(pod), &volume.name, Some(&record))?;
        self.ready.lock().insert(record.target.clone());
        Ok(Some(Mounted { path: record.target, read_only: record.read_only }))
    }

    /// An NFS or local volume.
    async fn set_up(
        &self,
        pod: &Pod,
        volume: &Volume,
        spec: Option<&PersistentVolumeSpec>,
        read_only: bool,
        known: Option<Record>,
    ) -> io::Result<Option<Record>> {
        let mut options = spec.and_then(|spec| spec.mount_options.clone()).unwrap_or_default();
        let is_complete = known.is_some_and(|known| known.is_complete);
        let target = self.csi.pod_dir(pod).join("volumes/xebec.io~mount").join(&*path_component(&volume.name));
        let mut record = Record { target, read_only, kind: Kind::Mount, is_complete };
        if let Some(nfs) = volume.nfs.as_ref().or(spec.and_then(|spec| spec.nfs.as_ref())) {
            record.read_only |= nfs.read_only == Some(true);
            options.extend(record.read_only.then(|| "ro".to_owned()));
            self.records.set(pod::uid(pod), &volume.name, Some(&record))?;
            return mount("nfs", &options, &nfs_source(nfs), &record.target).await.map(|()| Some(record));
        }
        let Some(path) = spec.map(|spec| self.local_path(spec)).transpose()?.flatten() else { return Ok(None) };
        if options.is_empty() {
            (record.target, record.kind) = (path, Kind::Directory);
        } else {
            options.push("bind".to_owned());
            self.records.set(pod::uid(pod), &volume.name, Some(&record))?;
            mount("none", &options, &path.to_string_lossy(), &record.target).await?;
        }
        if !read_only && !is_complete {
            ownership::apply(pod, &record.target).await?;
        }
        Ok(Some(record))
    }

    fn local_path(&self, spec: &PersistentVolumeSpec) -> io::Result<Option<PathBuf>> {
        if let Some(csi) = &spec.csi {
            let path = self.local_dir.join(&*path_component(&csi.volume_handle));
            if !path.exists() {
                fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
                fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?;
            }
            return Ok(Some(path));
        }
        let Some(local) = &spec.local else { return Ok(None) };
        // A missing path may be a disk that is not mounted; creating it would write to the wrong disk.
        let is_directory = fs::metadata(&local.path)?.is_dir();
        match (spec.volume_mode.as_deref() == Some("Block"), is_directory) {
            (true, true) => Err(io::Error::other(format!("{} is no block device", local.path))),
            (false, false) => {
                Err(io::Error::other(format!("{} is no directory; format and mount a device first", local.path)))
            }
            _ => Ok(Some(local.path.clone().into())),
        }
    }

    async fn tear_down(&self, uid: &str) -> Result<(), VolumeError> {
        for (name, record) in self.records.of(uid) {
            self.ready.lock().remove(&record.target);
            let result = match &record.kind {
                Kind::Csi(volume) => self.csi.unpublish(uid, &name, &record.target, volume).await,
                Kind::Mount => unmount(&record.target).await.and_then(|()| self.records.set(uid, &name, None)),
                Kind::Directory => self.records.set(uid, &name, None),
            };
            result.map_err(|source| VolumeError::File { volume: name, source })?;
        }
        Ok(())
    }

    /// Registers CSI drivers, unmounts the volumes of pods that went while the agent was away, and deletes local volumes.
    pub(crate) async fn maintain(self: Arc<Self>, kubelet: Arc<Kubelet>, pods: Cache<Pod>, nodes: Cache<Node>) {
        let cleanup = async {
            tokio::join!(pods.synced(), nodes.synced());
            let mut pause = MAINTENANCE_INTERVAL;
            loop {
                tokio::time::sleep(pause).await;
                let node = nodes.get(&ObjectKey::cluster(&self.csi.node_name));
                let results = [
                    self.unmount_orphans(&kubelet, &pods).await,
                    self.delete_local(node.as_deref()).await,
                    self.csi.report_in_use().await,
                ];
                let error = results.into_iter().find_map(Result::err);
                error.iter().for_each(|error| tracing::warn!(%error, "failed to clean up volumes; retrying"));
                pause = if error.is_some() { MAINTENANCE_RETRY } else { MAINTENANCE_INTERVAL };
            }
        };
        tokio::join!(self.csi.register_drivers(), cleanup);
    }

    async fn unmount_orphans(&self, kubelet: &Kubelet, pods: &Cache<Pod>) -> io::Result<()> {
        for uid in self.records.pods().iter().filter(|uid| !kubelet.has_worker(uid)) {
            let is_known = pods.list().iter().any(|pod| pod::uid(pod) == uid);
            // A pod that still has containers gets a worker, which stops them first.
            if !is_known && kubelet.parts.runtime.observe(uid).await.map_err(io::Error::other)?.is_stopped() {
                self.tear_down(uid).await.map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    /// Carries out the orders in the Node's annotations.
    async fn delete_local(&self, node: Option<&Node>) -> io::Result<()> {
        let Some(annotations) = node.and_then(|node| node.metadata.annotations.as_ref()) else { return Ok(()) };
        for key in annotations.keys() {
            let Some(handle) = key.strip_prefix(DELETE_LOCAL_PREFIX) else { continue };
            let path = self.local_dir.join(&*path_component(handle));
            if self.records.list().iter().any(|record| record.target == path) {
                continue;
            }
            match tokio::fs::remove_dir_all(&path).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => tracing::info!(volume = handle, "local volume deleted"),
            }
            let done = Patch::Merge(json!({"metadata": {"annotations": {key: null}}}));
            Api::<Node>::all(self.csi.client.clone())
                .patch(&self.csi.node_name, &PatchParams::default(), &done)
                .await
                .map_err(io::Error::other)?;
        }
        Ok(())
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
        let (mut mounts, mut rest) = (Mounts::new(), pod.clone());
        for volume in pod::spec(pod).volumes.iter().flatten() {
            let mounted = self.mount_one(pod, volume, objects).await;
            let mounted = mounted.map_err(|source| VolumeError::File { volume: volume.name.clone(), source })?;
            mounts.extend(mounted.map(|mounted| (volume.name.clone(), mounted)));
        }
        rest.spec
            .iter_mut()
            .flat_map(|spec| &mut spec.volumes)
            .for_each(|all| all.retain(|volume| !mounts.contains_key(&volume.name)));
        mounts.extend(self.host.mount(&rest, objects, tokens, facts).await?);
        Ok(mounts)
    }

    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError> {
        // First: the host's directories are deleted recursively, and may be the same ones.
        self.tear_down(pod::uid(pod)).await?;
        self.host.unmount(pod).await
    }
}

fn nfs_source(NFSVolumeSource { server, path, .. }: &NFSVolumeSource) -> String {
    if server.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{server}]:{path}") } else { format!("{server}:{path}") }
}

async fn is_mounted(target: &Path) -> io::Result<bool> {
    // Not by `stat`, which hangs while an NFS server is away.
    let mounts = tokio::fs::read_to_string("/proc/self/mounts").await?;
    let parent = target.parent().and_then(|parent| fs::canonicalize(parent).ok()).unwrap_or_default();
    let escaped = parent.join(target.file_name().unwrap_or_default()).to_string_lossy().replace(' ', "\\040");
    Ok(mounts.lines().any(|line| line.split(' ').nth(1) == Some(&escaped)))
}

async fn mount(file_system: &str, options: &[String], source: &str, target: &Path) -> io::Result<()> {
    if is_mounted(target).await? {
        return Ok(());
    }
    fs::DirBuilder::new().recursive(true).mode(0o750).create(target)?;
    let mut mount = Command::new("mount");
    mount.args(["-t", file_system]).args(options.iter().flat_map(|option| ["-o", option]));
    process::output(mount.args(["--source", source, "--target"]).arg(target), &[], MOUNT_TIMEOUT).await.map(drop)
}

async fn unmount(target: &Path) -> io::Result<()> {
    if is_mounted(target).await? {
        process::output(Command::new("umount").arg("--force").arg(target), &[], MOUNT_TIMEOUT).await?;
    }
    remove_mount_point(target)
}

/// Removes a mount point, and the directories above it that are then empty, up to the pod's. Never recursively: it fails if
/// something is still mounted.
pub(super) fn remove_mount_point(target: &Path) -> io::Result<()> {
    let removed = if fs::symlink_metadata(target).is_ok_and(|found| !found.is_dir()) {
        fs::remove_file(target)
    } else {
        fs::remove_dir(target)
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io::Error::other(format!("failed to remove {}: {error}", target.display())))
        }
        _ => {
            let parents =
                target.ancestors().skip(1).take_while(|dir| !dir.ends_with("pods") && !dir.ends_with("plugins"));
            parents.take_while(|dir| fs::remove_dir(dir).is_ok()).for_each(drop);
            Ok(())
        }
    }
}
