//! The calls that bring a CSI volume into a pod, and take it out again. Every one may be repeated.

use std::{collections::HashMap, fs, io, os::unix::fs::DirBuilderExt as _, path::Path, time::Duration};

use k8s_openapi::api::{
    authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::v1::{PersistentVolumeClaim, Pod, Secret, SecretReference, ServiceAccount},
    storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment},
};
use kube::api::{Api, Patch, PatchParams, PostParams};
use tokio::time::Instant;
use tonic::transport::Channel;
use xebec_api::typed::csi::{attachment_name, digest};
use xebec_node_core::{
    csi::{self, capability},
    pod,
    validate::path_component,
};
use xebec_proto::csi::v1::{self as rpc, node_client::NodeClient, volume_capability};

use super::{Csi, Source, call};
use crate::volumes::{
    node::remove_mount_point,
    ownership,
    records::{CsiVolume, Kind, Record},
};

/// Time that one attempt waits for the attachment; the pod's worker then reports it, and tries again.
const ATTACH_WAIT_MAX: Duration = Duration::from_secs(15);
const ATTACH_POLL: Duration = Duration::from_millis(500);

type Strings = HashMap<String, String>;

/// A volume of a pod, with what is known of its driver.
struct Volume<'a> {
    csi: &'a Csi,
    pod: &'a Pod,
    source: &'a Source,
    client: NodeClient<Channel>,
    capabilities: Vec<i32>,
    /// Absent without a CSIDriver object.
    driver: Option<CSIDriverSpec>,
}

impl Csi {
    async fn volume<'a>(&'a self, pod: &'a Pod, source: &'a Source) -> io::Result<Volume<'a>> {
        let mut client = self.driver(&source.driver)?;
        let listed = call("NodeGetCapabilities", client.node_get_capabilities(rpc::Empty {})).await?.capabilities;
        let capabilities = listed.into_iter().filter_map(|capability| Some(capability.rpc?.r#type)).collect();
        let driver =
            Api::<CSIDriver>::all(self.client.clone()).get_opt(&source.driver).await.map_err(io::Error::other)?;
        Ok(Volume { csi: self, pod, source, client, capabilities, driver: driver.map(|driver| driver.spec) })
    }

    /// `is_complete`: the volume was published for this pod before, and has its group.
    pub(in crate::volumes) async fn publish(
        &self,
        pod: &Pod,
        name: &str,
        source: &Source,
        is_complete: bool,
    ) -> io::Result<Record> {
        let (volume, is_inline) = (self.volume(pod, source).await?, source.claim.is_none());
        if let Some(error) = csi::lifecycle_error(&source.driver, volume.driver.as_ref(), is_inline) {
            return Err(io::Error::other(error));
        }
        let staging = self.dir.join("plugins/kubernetes.io/csi").join(&*path_component(&source.driver));
        let own = CsiVolume {
            driver: source.driver.clone(),
            handle: source.handle.clone(),
            staging: (!is_inline && volume.has(capability::STAGE_UNSTAGE))
                .then(|| staging.join(digest(&[&source.handle])).join("globalmount")),
            is_attachable: !is_inline
                && volume.driver.as_ref().is_none_or(|driver| driver.attach_required != Some(false)),
        };
        let target = self.pod_dir(pod).join("volumes/kubernetes.io~csi").join(&*path_component(name)).join("mount");
        let record = Record { target, read_only: source.read_only, kind: Kind::Csi(own.clone()), is_complete };
        let _lock = self.lock(own.unique_name()).await;
        self.records.set(pod::uid(pod), name, Some(&record))?;
        // Before the attachment is looked at, so that it cannot be detached after that.
        self.report_in_use().await?;
        let publish_context = volume.attachment(&own).await?;
        volume.stage(&own, &publish_context).await?;
        volume.publish(&own, &record.target, publish_context).await?;
        let takes_group = csi::takes_fs_group(volume.driver.as_ref(), &source.fs_type, &source.access_modes);
        if takes_group && !is_complete && !source.read_only && !volume.has(capability::VOLUME_MOUNT_GROUP) {
            ownership::apply(pod, &record.target).await?;
        }
        volume.expand(&own, &record.target).await?;
        Ok(record)
    }

    /// Republishes and expands the volume of a running pod, which a failure must not disturb.
    pub(in crate::volumes) async fn refresh(&self, pod: &Pod, record: &Record, source: &Source) {
        let Kind::Csi(own) = &record.kind else { return };
        let refresh = async {
            let (volume, _lock) = (self.volume(pod, source).await?, self.lock(own.unique_name()).await);
            if volume.driver.as_ref().is_some_and(|driver| driver.requires_republish == Some(true)) {
                volume.publish(own, &record.target, volume.attachment(own).await?).await?;
            }
            volume.expand(own, &record.target).await
        };
        if let Err(error) = refresh.await {
            tracing::warn!(pod = pod::name(pod), driver = source.driver, %error, "failed to republish or expand a volume; retrying");
        }
    }

    pub(in crate::volumes) async fn unpublish(
        &self,
        uid: &str,
        name: &str,
        target: &Path,
        own: &CsiVolume,
    ) -> io::Result<()> {
        let (mut client, _lock) = (self.driver(&own.driver)?, self.lock(own.unique_name()).await);
        let request = rpc::NodeUnpublishVolumeRequest { volume_id: own.handle.clone(), target_path: text(target) };
        call("NodeUnpublishVolume", client.node_unpublish_volume(request)).await?;
        remove_mount_point(target)?;
        let is_last =
            self.records.csi_volumes().iter().filter(|other| other.unique_name() == own.unique_name()).count() == 1;
        if let Some(staging) = own.staging.as_deref().filter(|_| is_last) {
            let request =
                rpc::NodeUnstageVolumeRequest { volume_id: own.handle.clone(), staging_target_path: text(staging) };
            call("NodeUnstageVolume", client.node_unstage_volume(request)).await?;
            remove_mount_point(staging)?;
        }
        self.records.set(uid, name, None)?;
        self.report_in_use().await
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn create_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(path)
}

impl Volume<'_> {
    fn has(&self, capability: i32) -> bool {
        self.capabilities.contains(&capability)
    }

    fn capability(&self) -> Option<rpc::VolumeCapability> {
        let group = pod::spec(self.pod).security_context.as_ref().and_then(|context| context.fs_group);
        let mount = volume_capability::MountVolume {
            fs_type: self.source.fs_type.clone(),
            mount_flags: self.source.mount_options.clone(),
            volume_mount_group: group
                .filter(|_| self.has(capability::VOLUME_MOUNT_GROUP))
                .map(|group| group.to_string())
                .unwrap_or_default(),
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
        let (api, deadline) = (Api::<VolumeAttachment>::all(self.csi.client.clone()), Instant::now() + ATTACH_WAIT_MAX);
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
        create_dir(staging)?;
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
        let mut volume_context: Strings = self.source.attributes.clone().into_iter().collect();
        if self.driver.as_ref().is_some_and(|driver| driver.pod_info_on_mount == Some(true)) {
            volume_context.extend(csi::pod_info(self.pod, self.source.claim.is_none()));
        }
        let mut secrets = self.secret(self.source.publish_secret.as_ref()).await?;
        let are_secrets =
            self.driver.as_ref().is_some_and(|driver| driver.service_account_token_in_secrets == Some(true));
        let tokens = self.tokens().await?.map(|tokens| ("csi.storage.k8s.io/serviceAccount.tokens".to_owned(), tokens));
        if are_secrets { &mut secrets } else { &mut volume_context }.extend(tokens);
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

    async fn expand(&self, own: &CsiVolume, target: &Path) -> io::Result<()> {
        let Some(name) =
            self.source.claim.as_ref().filter(|_| self.has(capability::EXPAND_VOLUME) && !self.source.read_only)
        else {
            return Ok(());
        };
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.csi.client.clone(), pod::namespace(self.pod));
        let Some((required_bytes, patch)) = csi::pending_expansion(&claims.get(name).await.map_err(io::Error::other)?)
        else {
            return Ok(());
        };
        let request = rpc::NodeExpandVolumeRequest {
            volume_id: own.handle.clone(),
            volume_path: text(target),
            capacity_range: Some(rpc::node_expand_volume_request::CapacityRange { required_bytes }),
            staging_target_path: own.staging.as_deref().map(text).unwrap_or_default(),
            volume_capability: self.capability(),
            secrets: self.secret(self.source.expand_secret.as_ref()).await?,
        };
        call("NodeExpandVolume", self.client.clone().node_expand_volume(request)).await?;
        tracing::info!(claim = name, bytes = required_bytes, "file system expanded");
        claims
            .patch_status(name, &PatchParams::default(), &Patch::Merge(patch))
            .await
            .map(drop)
            .map_err(io::Error::other)
    }

    async fn secret(&self, reference: Option<&SecretReference>) -> io::Result<Strings> {
        let Some(SecretReference { name: Some(name), namespace: Some(namespace) }) = reference else {
            return Ok(Strings::new());
        };
        let secret =
            Api::<Secret>::namespaced(self.csi.client.clone(), namespace).get(name).await.map_err(io::Error::other)?;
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
            let (name, uid) = (self.pod.metadata.name.clone(), self.pod.metadata.uid.clone());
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
            tokens.insert(&wanted.audience, issued.map_err(io::Error::other)?.status);
        }
        Ok(if tokens.is_empty() { None } else { Some(serde_json::to_string(&tokens)?) })
    }
}
