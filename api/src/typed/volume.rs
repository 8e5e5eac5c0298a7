//! Matching of PersistentVolumes to claims, shared by the volume binder and the scheduler.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;
use serde_json::{Value, json};

use super::selector;
use crate::Quantity;

/// Claim annotation: the node of the claim's first pod, written by the scheduler.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Annotation: the control plane, not a user, bound this volume or claim.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// Volume annotation: when the binder found the claim gone, if it delays the release.
pub const CLAIM_GONE_SINCE: &str = "xebec.io/claim-gone-since";
/// Annotation: the class of a volume or claim, from before `storageClassName`.
pub const CLASS_BETA: &str = "volume.beta.kubernetes.io/storage-class";
/// Provisioner of classes whose volumes are created by hand.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

fn text(field: &Option<String>) -> &str {
    field.as_deref().unwrap_or_default()
}

/// The class a claim asks for, empty for none.
pub fn class_of(claim: &PersistentVolumeClaim) -> &str {
    let beta = claim.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_BETA)).map(String::as_str);
    beta.or(claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref())).unwrap_or_default()
}

/// Whether volumes of a class are bound only when a pod needs them.
pub fn waits_for_consumer(class: Option<&StorageClass>) -> bool {
    class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"))
}

/// The provisioner of a class; `None` if its volumes are created by hand.
pub fn provisioner(class: Option<&StorageClass>) -> Option<&str> {
    class.map(|class| class.provisioner.as_str()).filter(|name| *name != NO_PROVISIONER)
}

/// Whether a volume is reserved for a claim, or already its own.
pub fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(reference) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return false };
    let same = |field: &Option<String>, value: &str| field.as_deref().unwrap_or_default() == value;
    same(&reference.namespace, text(&claim.metadata.namespace))
        && same(&reference.name, text(&claim.metadata.name))
        && reference.uid.as_deref().is_none_or(|uid| uid.is_empty() || uid == text(&claim.metadata.uid))
}

fn storage(list: Option<&BTreeMap<String, WireQuantity>>) -> Quantity {
    list.and_then(|list| list.get("storage")?.0.parse().ok()).unwrap_or_default()
}

/// Whether a volume is available and satisfies a claim.
pub fn fits(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let (Some(has), Some(wants)) = (&volume.spec, &claim.spec) else { return false };
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
    has.claim_ref.is_none()
        && matches!(phase, "" | "Pending" | "Available")
        && wants.selector.as_ref().is_none_or(|wanted| selector::matches(wanted, volume.metadata.labels.as_ref()))
        && mismatch(volume, claim).is_none()
}

/// Why a volume cannot serve a claim, even one that names it (upstream `checkVolumeSatisfyClaim`).
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let has = volume.spec.as_ref()?;
    let wants = claim.spec.as_ref()?;
    let mode = |mode: &Option<String>| mode.clone().unwrap_or_else(|| "Filesystem".to_owned());
    let modes: &[String] = has.access_modes.as_deref().unwrap_or_default();
    let beta_class = volume.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_BETA));

    if volume.metadata.deletion_timestamp.is_some() {
        Some("the volume is marked for deletion")
    } else if storage(has.capacity.as_ref()) < storage(wants.resources.as_ref().and_then(|r| r.requests.as_ref())) {
        Some("requested PV is too small")
    } else if beta_class.map_or(text(&has.storage_class_name), String::as_str) != class_of(claim) {
        Some("storageClassName does not match")
    } else if text(&has.volume_attributes_class_name) != text(&wants.volume_attributes_class_name) {
        Some("volumeAttributesClassName does not match")
    } else if mode(&has.volume_mode) != mode(&wants.volume_mode) {
        Some("incompatible volumeMode")
    } else if !wants.access_modes.iter().flatten().all(|wanted| modes.contains(wanted)) {
        Some("incompatible accessMode")
    } else {
        None
    }
}

/// The smallest of the volumes that fit, then the first by name.
pub fn smallest<'a>(
    volumes: impl IntoIterator<Item = &'a Arc<PersistentVolume>>,
    claim: &PersistentVolumeClaim,
) -> Option<&'a Arc<PersistentVolume>> {
    let size = |volume: &PersistentVolume| storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()));
    let fitting = volumes.into_iter().filter(|volume| fits(volume, claim));
    fitting.min_by_key(|volume| (size(volume), volume.metadata.name.clone()))
}

/// The merge patch that sets a volume's `claimRef`, conditional on its cached resourceVersion.
pub fn reserve(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Value {
    let reference = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("PersistentVolumeClaim".to_owned()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        resource_version: claim.metadata.resource_version.clone(),
        field_path: None,
    };

    let mut patch = json!({
        "metadata": { "resourceVersion": volume.metadata.resource_version },
        "spec": { "claimRef": reference },
    });
    if volume.spec.as_ref().is_none_or(|spec| spec.claim_ref.is_none()) {
        patch["metadata"]["annotations"] = json!({ BOUND_BY_CONTROLLER: "yes" });
    }
    patch
}

/// The volume that has a claim's data. No other claim may get it, even if the volume has lost its `claimRef`.
pub fn held_by(claim: &PersistentVolumeClaim) -> Option<&str> {
    let is_bound = claim.status.as_ref()?.phase.as_deref() == Some("Bound");
    if is_bound { claim.spec.as_ref()?.volume_name.as_deref() } else { None }
}

/// Whether a claim was created for an ephemeral volume of the pod with this UID, and does not just have that name.
pub fn is_ephemeral_of(claim: &PersistentVolumeClaim, pod_uid: &str) -> bool {
    claim.metadata.owner_references.iter().flatten().any(|owner| owner.controller == Some(true) && owner.uid == pod_uid)
}
