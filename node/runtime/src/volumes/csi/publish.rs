//! The calls that bring a CSI volume into a pod, and take it out again. Every one may be repeated.

use std::{
    collections::HashMap,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use k8s_openapi::api::{
    authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::v1::{Pod, Secret, SecretReference, ServiceAccount},
    storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment},
};
use kube::api::{Api, PostParams};
use serde_json::json;
use tokio::time::Instant;
use tonic::transport::Channel;
use xebec_api::typed::csi::{attachment_name, digest};
use xebec_node_core::{
    csi::{self, capability},
    pod,
    validate::path_component,
};
use xebec_proto::csi::v1::{self as rpc, node_client::NodeClient, volume_capability};

use super::{Csi, DriverStats, Source, call, is_uncertain};
use crate::volumes::{
    VolumeRequest, api_error,
    mount_table::{self, remove_mount_point},
    ownership,
    records::{CsiVolume, Kind, Progress, Record},
};

/// Time that one attempt waits for the attachment; the failure is then reported, and retried.
const ATTACH_WAIT_MAX: Duration = Duration::from_secs(15);
const ATTACH_POLL: Duration = Duration::from_millis(500);

/// The file beside a mount point that tells tools and drivers which volume it is.
const VOLUME_DATA: &str = "vol_data.json";

type Strings = HashMap<String, String>;

/// A volume of a pod, with what is known of its driver.
pub(super) struct Volume<'a> {
    pub(super) csi: &'a Csi,
    pub(super) request: &'a VolumeRequest,
    pod: &'a Pod,
    pub(super) source: &'a Source,
    pub(super) client: NodeClient<Channel>,
    capabilities: Vec<i32>,
    /// Absent without a CSIDriver object.
    driver: Option<CSIDriverSpec>,
}

impl Csi {
    async fn volume<'a>(&'a self, request: &'a VolumeRequest, source: &'a Source) -> io::Result<Volume<'a>> {
        let mut client = self.driver(&source.driver)?;
        let listed = call("NodeGetCapabilities", client.node_get_capabilities(rpc::Empty {})).await?.capabilities;
        let capabilities = listed.into_iter().filter_map(|capability| Some(capability.rpc?.r#type)).collect();
        let driver =
            Api::<CSIDriver>::all(self.client.clone()).get_opt(&source.driver).await.map_err(api_error::into_io)?;

        Ok(Volume {
            csi: self,
            request,
            pod: &request.pod,
            source,
            client,
            capabilities,
            driver: driver.map(|driver| driver.spec),
        })
    }

    /// Publishes a volume in `dir`, or again where its `known` record has it.
    pub(in crate::volumes) async fn publish(
        &self,
        request: &VolumeRequest,
        source: &Source,
        dir: &Path,
        known: Option<Record>,
    ) -> io::Result<Record> {
        let volume = self.volume(request, source).await?;
        if let Some(error) = csi::lifecycle_error(&source.driver, volume.driver.as_ref(), source.claim.is_none()) {
            return Err(io::Error::other(error));
        }
        let (target, own) = match &known {
            Some(Record { target, kind: Kind::Csi(own), .. }) if own.progress > Progress::None => {
                (target.clone(), own.clone())
            }
            _ => volume.paths(dir),
        };
        let is_complete = known.is_some_and(|known| known.is_complete);
        let save = |progress: Progress| {
            let kind = Kind::Csi(CsiVolume { progress: progress.max(own.progress), ..own.clone() });
            let record = Record { is_complete, ..Record::new(target.clone(), kind, source.read_only) };
            self.records.save(request, &record).map(|()| record)
        };
        let revert_to = |progress: Progress, error: io::Error| {
            if is_uncertain(&error) { error } else { save(progress).err().unwrap_or(error) }
        };

        let _lock = self.locks.lock(own.unique_name()).await;
        save(Progress::None)?;
        // Before the attachment is looked at, so that it cannot be detached after that.
        self.report_in_use().await?;
        let publish_context = volume.attachment(&own).await?;

        save(Progress::Staged)?;
        // Taken out until the volume is published, so that an attempt after a failure stages it again.
        let is_staged = self.staged.lock().remove(&own.unique_name());
        if !is_staged {
            volume.stage(&own, &publish_context).await.map_err(|error| revert_to(Progress::None, error))?;
        }
        let record = save(Progress::Published)?;
        volume.publish(&own, &target, publish_context).await.map_err(|error| revert_to(Progress::Staged, error))?;
        if own.staging.is_some() {
            self.staged.lock().insert(own.unique_name());
        }
        if volume.has(capability::GET_VOLUME_STATS) {
            *request.driver_stats.lock() = Some(DriverStats::new(self.drivers.clone(), &own, &target));
        }

        let takes_group = csi::takes_fs_group(volume.driver.as_ref(), &source.fs_type, &source.access_modes);
        if takes_group && !is_complete && !source.read_only && !volume.has(capability::VOLUME_MOUNT_GROUP) {
            ownership::apply(&request.pod, &target).await?;
        }
        volume.expand(&own, &target).await?;
        Ok(record)
    }

    /// Republishes and expands the volume of a running pod.
    pub(in crate::volumes) async fn refresh(
        &self,
        request: &VolumeRequest,
        record: &Record,
        source: &Source,
    ) -> io::Result<()> {
        let Kind::Csi(own) = &record.kind else { return Ok(()) };
        let volume = self.volume(request, source).await?;
        let _lock = self.locks.lock(own.unique_name()).await;
        if volume.driver.as_ref().is_some_and(|driver| driver.requires_republish == Some(true)) {
            volume.publish(own, &record.target, volume.attachment(own).await?).await?;
        }
        volume.expand(own, &record.target).await
    }

    pub(in crate::volumes) async fn unpublish(
        &self,
        uid: &str,
        name: &str,
        target: &Path,
        own: &CsiVolume,
    ) -> io::Result<()> {
        let _lock = self.locks.lock(own.unique_name()).await;
        if own.progress == Progress::Published {
            let request = rpc::NodeUnpublishVolumeRequest { volume_id: own.handle.clone(), target_path: text(target) };
            call("NodeUnpublishVolume", self.driver(&own.driver)?.node_unpublish_volume(request)).await?;
        }
        remove_volume_dir(target)?;
        self.sizes.lock().remove(target);

        let users = self.records.csi_volumes();
        let staged = users
            .iter()
            .filter(|user| user.unique_name() == own.unique_name() && user.progress > Progress::None)
            .count();
        if let Some(staging) = &own.staging
            && own.progress > Progress::None
            && staged == 1
        {
            self.staged.lock().remove(&own.unique_name());
            let request =
                rpc::NodeUnstageVolumeRequest { volume_id: own.handle.clone(), staging_target_path: text(staging) };
            call("NodeUnstageVolume", self.driver(&own.driver)?.node_unstage_volume(request)).await?;
            remove_volume_dir(staging)?;
        }
        self.records.set(uid, name, None)?;
        self.report_in_use().await
    }
}

/// Removes a mount point and the volume's own directory. Those above it stay: a driver's container may have them mounted.
fn remove_volume_dir(mount_point: &Path) -> io::Result<()> {
    remove_mount_point(mount_point)?;
    let Some(dir) = mount_point.parent().filter(|dir| !dir.ends_with("volumeDevices/staging")) else { return Ok(()) };
    remove_mount_point(&dir.join(VOLUME_DATA))?;
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none()) { fs::remove_dir(dir) } else { Ok(()) }
}

pub(super) fn text(path: &Path) -> String {
    path.display().to_string()
}

fn create_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(path)
}

impl Volume<'_> {
    /// The target, and the rest of a new record.
    fn paths(&self, dir: &Path) -> (PathBuf, CsiVolume) {
        let Source { driver, handle, claim, .. } = self.source;
        let plugin_dir = self.csi.dir.join("plugins/kubernetes.io/csi");
        let (target, staging) = if self.source.is_block {
            let below = |kind: &str| plugin_dir.join("volumeDevices").join(kind).join(self.request.dir_name());
            (below("publish").join(&*path_component(pod::uid(self.pod))), below("staging"))
        } else {
            (dir.join("mount"), plugin_dir.join(&*path_component(driver)).join(digest(&[handle])).join("globalmount"))
        };

        // A volume is staged at one path for all its pods.
        let shared =
            self.csi.records.csi_volumes().into_iter().find(|other| other.driver == *driver && other.handle == *handle);
        let staging = shared.and_then(|other| other.staging).unwrap_or(staging);
        let own = CsiVolume {
            driver: driver.clone(),
            handle: handle.clone(),
            staging: (claim.is_some() && self.has(capability::STAGE_UNSTAGE)).then_some(staging),
            is_attachable: claim.is_some()
                && self.driver.as_ref().is_none_or(|driver| driver.attach_required != Some(false)),
            progress: Progress::None,
        };
        (target, own)
    }

    fn write_volume_data(&self, mount_point: &Path) -> io::Result<()> {
        let Source { driver, handle, claim, is_block, .. } = self.source;
        let path = mount_point.with_file_name(VOLUME_DATA);
        if *is_block || path.exists() {
            return Ok(());
        }

        let data = json!({
            "attachmentID": attachment_name(driver, handle, &self.csi.node_name),
            "driverName": driver,
            "nodeName": self.csi.node_name,
            "specVolID": self.request.dir_name(),
            "volumeHandle": handle,
            "volumeLifecycleMode": if claim.is_some() { "Persistent" } else { "Ephemeral" },
        });
        xebec_machine::files::write_atomically(&path, data.to_string(), 0o644)
    }

    pub(super) fn has(&self, capability: i32) -> bool {
        self.capabilities.contains(&capability)
    }

    pub(super) fn capability(&self) -> Option<rpc::VolumeCapability> {
        let group = pod::spec(self.pod).security_context.as_ref().and_then(|context| context.fs_group);
        let group = if self.has(capability::VOLUME_MOUNT_GROUP) { group } else { None };
        let mount = volume_capability::MountVolume {
            fs_type: self.source.fs_type.clone(),
            mount_flags: self.source.mount_options.clone(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        };

        let access_type = if self.source.is_block {
            volume_capability::AccessType::Block(rpc::Empty {})
        } else {
            volume_capability::AccessType::Mount(mount)
        };
        let mode = csi::access_mode(&self.source.access_modes, self.has(capability::SINGLE_NODE_MULTI_WRITER));
        Some(rpc::VolumeCapability {
            access_type: Some(access_type),
            access_mode: Some(volume_capability::AccessMode { mode }),
        })
    }

    /// Waits until the volume is attached, and returns the publish context.
    async fn attachment(&self, own: &CsiVolume) -> io::Result<Strings> {
        if !own.is_attachable {
            return Ok(Strings::new());
        }

        let api = Api::<VolumeAttachment>::all(self.csi.client.clone());
        let deadline = Instant::now() + ATTACH_WAIT_MAX;
        let name = attachment_name(&own.driver, &own.handle, &self.csi.node_name);
        loop {
            // The Node authorizer forbids one that does not exist.
            let attachment =
                api.get(&name).await.ok().filter(|attachment| attachment.metadata.deletion_timestamp.is_none());
            let status = attachment.and_then(|attachment| attachment.status).unwrap_or_default();
            if status.attached {
                return Ok(status.attachment_metadata.into_iter().flatten().collect());
            }

            if Instant::now() >= deadline {
                let reason = status.attach_error.and_then(|error| error.message).map(|message| format!(": {message}"));
                return Err(io::Error::other(format!(
                    "the volume is not attached yet (VolumeAttachment {name}){}",
                    reason.unwrap_or_default()
                )));
            }
            tokio::time::sleep(ATTACH_POLL).await;
        }
    }

    async fn stage(&self, own: &CsiVolume, publish_context: &Strings) -> io::Result<()> {
        let Some(staging) = &own.staging else { return Ok(()) };
        // Not `create_dir`, which would look into a mount that may hang.
        if mount_table::options(staging)?.is_none() {
            create_dir(staging)?;
        }
        self.write_volume_data(staging)?;

        let request = rpc::NodeStageVolumeRequest {
            volume_id: own.handle.clone(),
            publish_context: publish_context.clone(),
            staging_target_path: text(staging),
            volume_capability: self.capability(),
            secrets: self.secret(self.source.stage_secret.as_ref()).await?,
            volume_context: self.source.attributes.clone().into_iter().collect(),
        };
        call("NodeStageVolume", self.client.clone().node_stage_volume(request)).await.map(drop)
    }

    async fn publish(&self, own: &CsiVolume, target: &Path, publish_context: Strings) -> io::Result<()> {
        // The driver creates the target itself.
        target.parent().map(create_dir).transpose()?;
        self.write_volume_data(target)?;

        let mut volume_context: Strings = self.source.attributes.clone().into_iter().collect();
        if self.driver.as_ref().is_some_and(|driver| driver.pod_info_on_mount == Some(true)) {
            volume_context.extend(csi::pod_info(self.pod, self.source.claim.is_none()));
        }

        let mut secrets = self.secret(self.source.publish_secret.as_ref()).await?;
        let are_secrets =
            self.driver.as_ref().is_some_and(|driver| driver.service_account_token_in_secrets == Some(true));
        let tokens = self.tokens().await?.map(|tokens| ("csi.storage.k8s.io/serviceAccount.tokens".to_owned(), tokens));
        if are_secrets {
            secrets.extend(tokens);
        } else {
            volume_context.extend(tokens);
        }

        let request = rpc::NodePublishVolumeRequest {
            volume_id: own.handle.clone(),
            publish_context,
            staging_target_path: own.staging.as_deref().map(text).unwrap_or_default(),
            target_path: text(target),
            volume_capability: self.capability(),
            readonly: self.source.read_only,
            secrets,
            volume_context,
        };
        call("NodePublishVolume", self.client.clone().node_publish_volume(request)).await.map(drop)
    }

    pub(super) async fn secret(&self, reference: Option<&SecretReference>) -> io::Result<Strings> {
        let Some(SecretReference { name: Some(name), namespace: Some(namespace) }) = reference else {
            return Ok(Strings::new());
        };

        let secret = Api::<Secret>::namespaced(self.csi.client.clone(), namespace)
            .get(name)
            .await
            .map_err(api_error::into_io)?;
        Ok(secret
            .data
            .into_iter()
            .flatten()
            .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
            .collect())
    }

    /// The pod's tokens that the driver asks for, as JSON by audience.
    async fn tokens(&self) -> io::Result<Option<String>> {
        let accounts = Api::<ServiceAccount>::namespaced(self.csi.client.clone(), pod::namespace(self.pod));
        let account = pod::spec(self.pod).service_account_name.as_deref().unwrap_or("default");

        let mut tokens = HashMap::new();
        for wanted in self.driver.iter().flat_map(|driver| driver.token_requests.iter().flatten()) {
            let name = self.pod.metadata.name.clone();
            let uid = self.pod.metadata.uid.clone();
            let spec = TokenRequestSpec {
                audiences: Some(wanted.audience.clone()).filter(|audience| !audience.is_empty()).into_iter().collect(),
                expiration_seconds: wanted.expiration_seconds,
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name,
                    uid,
                }),
            };

            let issued = accounts
                .create_token_request(account, &PostParams::default(), &TokenRequest { spec, ..Default::default() })
                .await;
            tokens.insert(&wanted.audience, issued.map_err(api_error::into_io)?.status);
        }

        Ok(if tokens.is_empty() { None } else { Some(serde_json::to_string(&tokens)?) })
    }
}
