//! What the PersistentVolume of a node-local volume says about its directory (ADR 0170). The controller, the node and the API
//! server must agree on it.

use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, PersistentVolume};

use super::{
    csi::LOCAL_DRIVER,
    enums::{ReclaimPolicy, VolumePhase},
};

/// Keeps a volume with the policy `Delete` until its node has confirmed, also if the volume is deleted before its claim.
pub const FINALIZER: &str = "local.xebec.io/delete-data";
/// The volume attribute that names the node. It is immutable, as the whole volume source.
pub const NODE_ATTRIBUTE: &str = "node";
/// The selectable field with a volume's driver.
pub const DRIVER_FIELD: &str = "spec.csi.driver";
/// The selectable field with [`NODE_ATTRIBUTE`].
pub const NODE_FIELD: &str = "spec.csi.volumeAttributes.node";

const PROVISIONED_PREFIX: &str = "pvc-";

/// What a volume's node has recorded of its directory. With either value, no node makes the directory again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// It was made, and may hold data.
    Created,
    /// The node has confirmed the deletion, so the PersistentVolume may go.
    Deleted,
}

impl Directory {
    /// The annotation with the record: all that a node may change of a PersistentVolume.
    pub const ANNOTATION: &str = "local.xebec.io/directory";

    /// The annotation's value.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Deleted => "deleted",
        }
    }

    /// `None` before the first use, and until a volume of an earlier release is adopted. An unknown value counts as
    /// [`Self::Created`], which permits nothing.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let value = volume.metadata.annotations.as_ref()?.get(Self::ANNOTATION)?;
        Some(if value == Self::Deleted.as_str() { Self::Deleted } else { Self::Created })
    }
}

fn source(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref().filter(|source| source.driver == LOCAL_DRIVER)
}

/// The name of a local volume's directory; `None` for any other volume.
pub fn handle(volume: &PersistentVolume) -> Option<&str> {
    source(volume).map(|source| source.volume_handle.as_str())
}

/// The node that has a local volume. One that was written by hand may name none.
pub fn node(volume: &PersistentVolume) -> Option<&str> {
    source(volume)?.volume_attributes.as_ref()?.get(NODE_ATTRIBUTE).map(String::as_str)
}

/// The name and the handle of the volume that the provisioner makes for a claim.
pub fn provisioned_name(claim_uid: &str) -> String {
    format!("{PROVISIONED_PREFIX}{claim_uid}")
}

/// Whether the volume has a handle that the provisioner made for another claim than its own. It was then bound again, restored by a
/// tool, or written by hand to recover data.
pub fn is_of_earlier_claim(volume: &PersistentVolume) -> bool {
    let own = provisioned_name(claim_uid(volume).unwrap_or_default());
    handle(volume).is_some_and(|handle| handle.contains(PROVISIONED_PREFIX) && handle != own)
}

fn claim_uid(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.claim_ref.as_ref()?.uid.as_deref().filter(|uid| !uid.is_empty())
}

/// Whether the reclaim policy asks for the deletion of a provisioned volume's data.
pub fn is_to_be_deleted(volume: &PersistentVolume) -> bool {
    // The finalizer goes once the node has confirmed, and others may keep the object for longer.
    let is_provisioned = volume.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
        || Directory::of(volume) == Some(Directory::Deleted);

    // The phase lags behind an administrator who has removed the reference, to bind the volume again.
    claim_uid(volume).is_some()
        && VolumePhase::of(volume) == Some(VolumePhase::Released)
        && ReclaimPolicy::of(volume) == Some(ReclaimPolicy::Delete)
        && is_provisioned
}
