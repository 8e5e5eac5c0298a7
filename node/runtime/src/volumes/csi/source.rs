//! A CSI volume as a pod names it: by a claim, or inline.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{CSIVolumeSource, PersistentVolumeSpec, Pod, SecretReference};
use xebec_api::typed::csi;
use xebec_node_core::pod;

use crate::volumes::VolumeRequest;

#[derive(Default)]
pub(in crate::volumes) struct Source {
    pub(in crate::volumes) driver: String,
    pub(super) handle: String,
    /// Absent for an inline volume.
    pub(super) claim: Option<String>,
    pub(super) attributes: BTreeMap<String, String>,
    pub(super) fs_type: String,
    pub(super) mount_options: Vec<String>,
    pub(super) access_modes: Vec<String>,
    pub(super) is_block: bool,
    pub(super) read_only: bool,
    pub(super) stage_secret: Option<SecretReference>,
    pub(super) publish_secret: Option<SecretReference>,
    pub(super) expand_secret: Option<SecretReference>,
}

impl Source {
    pub(in crate::volumes) fn of(request: &VolumeRequest) -> Option<Self> {
        let VolumeRequest { pod, volume, .. } = request;
        match &volume.csi {
            Some(inline) => Some(Self::inline(pod, &volume.name, inline)),
            None => Self::persistent(
                &pod::claim_name(pod, volume)?,
                request.persistent_spec()?,
                request.is_read_only_claim(),
            ),
        }
    }

    fn persistent(claim: &str, spec: &PersistentVolumeSpec, read_only: bool) -> Option<Self> {
        let csi = spec.csi.clone()?;
        Some(Self {
            driver: csi.driver,
            handle: csi.volume_handle,
            claim: Some(claim.to_owned()),
            attributes: csi.volume_attributes.unwrap_or_default(),
            fs_type: csi.fs_type.unwrap_or_default(),
            mount_options: spec.mount_options.clone().unwrap_or_default(),
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            is_block: spec.volume_mode.as_deref() == Some("Block"),
            read_only: read_only || csi.read_only == Some(true),
            stage_secret: csi.node_stage_secret_ref,
            publish_secret: csi.node_publish_secret_ref,
            expand_secret: csi.node_expand_secret_ref,
        })
    }

    fn inline(pod: &Pod, name: &str, csi: &CSIVolumeSource) -> Self {
        let in_pods_namespace =
            |name: &String| SecretReference { name: Some(name.clone()), namespace: pod.metadata.namespace.clone() };
        Self {
            driver: csi.driver.clone(),
            handle: format!("csi-{}", csi::digest(&[pod::uid(pod), name])),
            attributes: csi.volume_attributes.clone().unwrap_or_default(),
            fs_type: csi.fs_type.clone().unwrap_or_default(),
            read_only: csi.read_only == Some(true),
            publish_secret: csi.node_publish_secret_ref.as_ref().map(|secret| in_pods_namespace(&secret.name)),
            ..Self::default()
        }
    }
}
