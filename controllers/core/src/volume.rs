//! PersistentVolumes and the claims to them (upstream `pkg/controller/volume/persistentvolume`): a claim gets the fitting
//! volume with the fewest access modes, then the smallest, and both name each other.
//!
//! The volume's side is written first, at the version that was seen: two claims never get the same volume. Everything after
//! that only completes what the volume says.
//!
//! A binding writes the volume's `claimRef`, the volume's phase, the claim's `volumeName` and the claim's status, in
//! this order. A `Pending` claim that no volume fits is handed to its provisioner. A `Bound` claim becomes `Lost` if
//! its volume is gone or names another claim. A volume is `Available` until its `claimRef` has a UID, then `Bound`, and
//! `Released` once that claim is gone, or `Failed` if its reclaim policy cannot be carried out.
//!
//! - A `Bound` volume that lost its `claimRef` is hidden from other claims, since it still holds its claim's data.
//! - With `WaitForFirstConsumer` no volume is chosen here: only the scheduler knows which ones fit the pod's node.

#[cfg(test)]
mod tests;

use std::{collections::HashSet, sync::Arc};

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec},
    storage::v1::StorageClass,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::json;
pub use xebec_api::typed::volume::{
    SELECTED_NODE, class_of, fits, is_for, provisioner, reserve, smallest, waits_for_consumer,
};
use xebec_api::typed::{
    enums::{ClaimPhase, ReclaimPolicy, VolumePhase},
    volume::{BOUND_BY_CONTROLLER, CLASS_BETA, held_by, mismatch},
};

use crate::{action::Action, meta, unused_claim::CONDITION as UNUSED};

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Volume annotation: the size of its file system, while that has not grown with the volume.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
const IS_DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
pub(crate) const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const PROVISIONER_BETA: &str = "volume.beta.kubernetes.io/storage-provisioner";

/// What is seen of one claim.
#[derive(Debug)]
pub struct ClaimObserved {
    /// The claim to reconcile, as cached.
    pub claim: Arc<PersistentVolumeClaim>,
    /// Its StorageClass, if there is one of that name.
    pub class: Option<Arc<StorageClass>>,
    /// All volumes.
    pub volumes: Vec<Arc<PersistentVolume>>,
}

/// Brings a claim one step nearer to its volume.
#[must_use]
pub fn reconcile_claim(observed: &ClaimObserved) -> Vec<Action> {
    let claim = &*observed.claim;
    let Some(spec) = &claim.spec else { return Vec::new() };
    let name = spec.volume_name.as_deref().unwrap_or_default();
    let named = observed.volumes.iter().find(|volume| meta::name(&***volume) == name);
    let completed = meta::annotation(claim, BIND_COMPLETED).is_some();

    match named {
        Some(volume) if is_for(volume, claim) => bind(claim, volume),
        // `kubectl replace` or a restore has dropped the reference.
        Some(volume) if completed && is_unreserved(volume) => vec![Action::patch(&**volume, reserve(volume, claim))],
        Some(_) if completed => {
            lose(claim, "ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
        }
        None if completed => {
            let what = if name.is_empty() { "reference to" } else { "its" };
            let message = format!("Bound claim has lost {what} PersistentVolume. Data on the volume is lost!");
            lose(claim, "ClaimLost", &message)
        }
        _ if meta::is_deleting(claim) => Vec::new(),
        Some(volume) if is_unreserved(volume) => match mismatch(volume, claim) {
            Some(why) => warn(claim, "VolumeMismatch", format!("Cannot bind to requested volume {name:?}: {why}")),
            None => vec![Action::patch(&**volume, reserve(volume, claim))],
        },
        Some(_) => warn(claim, "FailedBinding", format!("volume {name:?} already bound to a different claim.")),
        None if !name.is_empty() => set_phase(claim, ClaimPhase::Pending),
        None => find(observed),
    }
}

fn is_unreserved(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
}

/// Whether a volume names the claim and can serve it. Its class and labels then do not matter.
fn is_reserved_and_fits(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    if !is_for(volume, claim) {
        return false;
    }
    let mut same_class = volume.clone();
    same_class.metadata.annotations = Some([(CLASS_BETA.to_owned(), class_of(claim).to_owned())].into());
    mismatch(&same_class, claim).is_none()
}

/// The smallest of the fitting volumes with the fewest access modes, which keeps the others for claims that need them.
fn best_match(observed: &ClaimObserved) -> Option<&Arc<PersistentVolume>> {
    let modes = |volume: &Arc<PersistentVolume>| {
        volume.spec.as_ref().and_then(|spec| spec.access_modes.as_ref()).map_or(0, Vec::len)
    };
    let fewest = observed.volumes.iter().filter(|volume| fits(volume, &observed.claim)).map(modes).min()?;
    smallest(observed.volumes.iter().filter(|volume| modes(volume) == fewest), &observed.claim)
}

/// Hides the volumes that have lost their `claimRef` from all but the claim whose data they have.
pub fn hide_held_volumes(observed: &mut ClaimObserved, claims: &[Arc<PersistentVolumeClaim>]) {
    let others = claims.iter().filter(|claim| claim.metadata.uid != observed.claim.metadata.uid);
    let held: HashSet<&str> = others.filter_map(|claim| held_by(claim)).collect();
    let is_pending = meta::annotation(&*observed.claim, BIND_COMPLETED).is_none();
    observed.volumes.retain(|volume| {
        // The cache of claims may not show the holder yet.
        let is_held = held.contains(meta::name(&**volume)) || (is_pending && has_lost_its_claim_ref(volume));
        !is_unreserved(volume) || !is_held
    });
}

/// Whether a bound volume names no claim. It may become Available only if no claim [`is_bound_to`] it, by a live read.
#[must_use]
pub fn has_lost_its_claim_ref(volume: &PersistentVolume) -> bool {
    is_unreserved(volume) && VolumePhase::of(volume) == Some(VolumePhase::Bound)
}

/// Whether the binder has given the claim this volume.
#[must_use]
pub fn is_bound_to(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let named = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    named == Some(meta::name(volume)) && meta::annotation(claim, BIND_COMPLETED).is_some()
}

/// Gives the default StorageClass to a pending claim that was created before there was one, unless a volume fits it as
/// it is. Of several defaults the newest counts.
#[must_use]
pub fn assign_default_class(observed: &ClaimObserved, classes: &[Arc<StorageClass>]) -> Option<Action> {
    let claim = &*observed.claim;
    let spec = claim.spec.as_ref()?;
    let has_class = spec.storage_class_name.is_some() || meta::annotation(claim, CLASS_BETA).is_some();
    if has_class
        || spec.volume_name.as_ref().is_some_and(|name| !name.is_empty())
        || observed.volumes.iter().any(|volume| is_reserved_and_fits(volume, claim) || fits(volume, claim))
    {
        return None;
    }

    let defaults = classes.iter().map(|class| &**class);
    let defaults = defaults.filter(|class| is_default_class(class));
    let class = defaults.max_by_key(|class| (meta::created(*class), std::cmp::Reverse(meta::name(*class))))?;
    Some(Action::patch(claim, json!({ "spec": { "storageClassName": meta::name(class) } })))
}

pub(crate) fn is_default_class(class: &StorageClass) -> bool {
    IS_DEFAULT_CLASS.iter().any(|key| meta::annotation(class, key) == Some("true"))
}

fn find(observed: &ClaimObserved) -> Vec<Action> {
    let claim = &*observed.claim;
    let class = observed.class.as_deref();
    if let Some(volume) = observed.volumes.iter().find(|volume| is_reserved_and_fits(volume, claim)) {
        return bind(claim, volume);
    }
    if waits_for_consumer(class) && meta::annotation(claim, SELECTED_NODE).is_none() {
        let message = "waiting for first consumer to be created before binding";
        return wait(claim, "WaitForFirstConsumer", message.to_owned());
    }

    // The scheduler reserves what fits the pod's node itself; here only volumes that fit any node are given.
    if !waits_for_consumer(class)
        && let Some(volume) = best_match(observed)
    {
        return vec![Action::patch(&**volume, reserve(volume, claim))];
    }
    if let Some(provisioner) = provisioner(class) {
        return order(claim, provisioner);
    }

    if class_of(claim).is_empty() {
        let message = "no persistent volumes available for this claim and no storage class is set";
        return wait(claim, "FailedBinding", message.to_owned());
    }
    let message = match class {
        Some(class) => format!("no volume plugin matched name: {}", class.provisioner),
        None => format!("storageclass.storage.k8s.io {:?} not found", class_of(claim)),
    };
    warn(claim, "ProvisioningFailed", message)
}

/// Hands the claim to its provisioner, which watches for the annotation with its name.
fn order(claim: &PersistentVolumeClaim, provisioner: &str) -> Vec<Action> {
    if meta::annotation(claim, PROVISIONER) == Some(provisioner) {
        return set_phase(claim, ClaimPhase::Pending);
    }

    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
    );
    let annotations = json!({ PROVISIONER: provisioner, PROVISIONER_BETA: provisioner });
    let event = (provisioner != xebec_api::typed::csi::LOCAL_DRIVER)
        .then(|| Action::normal(claim, "ExternalProvisioning", message));
    event.into_iter().chain([Action::patch(claim, json!({ "metadata": { "annotations": annotations } }))]).collect()
}

/// Completes a binding that the volume records: the volume's phase, the claim's `volumeName`, then its status.
fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Vec<Action> {
    let mut actions = Vec::new();
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if reference.is_some_and(|reference| reference.uid.as_deref().unwrap_or_default().is_empty()) {
        // The volume's watch event brings the key back.
        return vec![Action::patch(volume, reserve(volume, claim))];
    }

    let named = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()) == Some(meta::name(volume));
    if !named || meta::annotation(claim, BIND_COMPLETED).is_none() {
        // First, and at the version that was seen: the phase outlives a lost `claimRef`, and keeps other claims away.
        actions.extend(set_volume_phase(volume, VolumePhase::Bound, None));

        let mut annotations = json!({ BIND_COMPLETED: "yes" });
        if !named {
            annotations[BOUND_BY_CONTROLLER] = json!("yes");
        }
        let spec = json!({ "volumeName": meta::name(volume) });
        actions.push(Action::patch(claim, json!({ "metadata": { "annotations": annotations }, "spec": spec })));
    }

    let has = volume.spec.clone().unwrap_or_default();
    let status = claim.status.clone().unwrap_or_default();
    let mut wanted = status.clone();
    wanted.phase = Some(ClaimPhase::Bound.to_string());
    wanted.access_modes = has.access_modes;
    // Later it follows the file system, which grows after its volume.
    if status.phase != wanted.phase || status.capacity.is_none() {
        wanted.capacity = match meta::annotation(volume, PRE_RESIZE_CAPACITY) {
            Some(size) if size.parse::<xebec_api::Quantity>().is_ok() => {
                Some([("storage".to_owned(), Quantity(size.to_owned()))].into())
            }
            _ => has.capacity,
        };
    }

    if wanted != status {
        let mut body = json!({ "phase": "Bound", "accessModes": wanted.access_modes, "capacity": wanted.capacity });
        // Later it is the resizer's field.
        if ClaimPhase::of(claim) == Some(ClaimPhase::Pending) {
            body["currentVolumeAttributesClassName"] = json!(has.volume_attributes_class_name);
        }
        actions.push(Action::patch_status(claim, body));
    } else if awaits_resizer(claim, volume) == Some(true) {
        let message = "waiting for an external controller to expand this PVC";
        actions.push(Action::normal(claim, "ExternalExpanding", message.to_owned()));
    }
    actions
}

/// Whether a claim asks for more than its volume has, and no resizer has set a condition yet.
fn awaits_resizer(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<bool> {
    let bytes = |size: &Quantity| size.0.parse::<xebec_api::Quantity>().ok().map(|size| size.as_f64());
    let requested = bytes(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?)?;
    let capacity = bytes(volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?)?;
    let mut conditions = claim.status.as_ref()?.conditions.iter().flatten();
    Some(requested > capacity && conditions.all(|condition| condition.type_ == UNUSED))
}

fn lose(claim: &PersistentVolumeClaim, reason: &'static str, message: &str) -> Vec<Action> {
    let mut actions = set_phase(claim, ClaimPhase::Lost);
    if !actions.is_empty() {
        actions.insert(0, Action::warning(claim, reason, message.to_owned()));
    }
    actions
}

fn wait(claim: &PersistentVolumeClaim, reason: &'static str, message: String) -> Vec<Action> {
    [Action::normal(claim, reason, message)].into_iter().chain(set_phase(claim, ClaimPhase::Pending)).collect()
}

fn warn(claim: &PersistentVolumeClaim, reason: &'static str, message: String) -> Vec<Action> {
    [Action::warning(claim, reason, message)].into_iter().chain(set_phase(claim, ClaimPhase::Pending)).collect()
}

/// Sets the phase of a claim without a volume, and clears what its status says of one.
fn set_phase(claim: &PersistentVolumeClaim, phase: ClaimPhase) -> Vec<Action> {
    if ClaimPhase::of(claim) == Some(phase) {
        return Vec::new();
    }
    let status = json!({ "phase": phase.as_str(), "accessModes": null, "capacity": null, "currentVolumeAttributesClassName": null });
    vec![Action::patch_status(claim, status)]
}

/// What is seen of one volume.
#[derive(Debug)]
pub struct VolumeObserved {
    /// The volume to reconcile, as cached.
    pub volume: Arc<PersistentVolume>,
    /// The claim that it names, whichever its UID.
    pub claim: Option<Arc<PersistentVolumeClaim>>,
}

/// Sets the volume's phase. A released volume's data is left to its provisioner, or to an administrator.
#[must_use]
pub fn reconcile_volume(observed: &VolumeObserved) -> Vec<Action> {
    let volume = &*observed.volume;
    let spec = volume.spec.clone().unwrap_or_default();
    if spec.claim_ref.as_ref().and_then(|reference| reference.uid.as_deref()).is_none_or(str::is_empty) {
        return set_volume_phase(volume, VolumePhase::Available, None);
    }
    let Some(claim) = observed.claim.as_deref().filter(|claim| is_for(volume, claim)) else {
        return release(volume, &spec);
    };

    let is_disposable =
        meta::annotation(volume, PROVISIONED_BY).is_some() && ReclaimPolicy::of(volume) == Some(ReclaimPolicy::Delete);
    match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default() {
        "" => Vec::new(),
        name if name == meta::name(volume) => set_volume_phase(volume, VolumePhase::Bound, None),
        // The claim has another volume, and its `volumeName` is immutable.
        _ if is_disposable => release(volume, &spec),
        _ => vec![unbind(volume)],
    }
}

/// Writes at the version that was seen: a volume that got a new claim meanwhile must not become Released.
fn set_volume_phase(volume: &PersistentVolume, phase: VolumePhase, message: Option<String>) -> Vec<Action> {
    if VolumePhase::of(volume) == Some(phase) {
        return Vec::new();
    }
    let mut updated = volume.clone();
    let status = updated.status.get_or_insert_default();
    status.phase = Some(phase.to_string());
    status.message = message;
    status.reason = None;
    vec![Action::update_status(&updated)]
}

/// Undoes the control plane's part of a `claimRef`. A user's reservation by name stays.
fn unbind(volume: &PersistentVolume) -> Action {
    let is_own = meta::annotation(volume, BOUND_BY_CONTROLLER).is_some();
    let reference = if is_own { json!(null) } else { json!({ "uid": null }) };
    let version = &volume.metadata.resource_version;
    let metadata = json!({ "resourceVersion": version, "annotations": { BOUND_BY_CONTROLLER: null } });
    Action::patch(volume, json!({ "metadata": metadata, "spec": { "claimRef": reference } }))
}

fn release(volume: &PersistentVolume, spec: &PersistentVolumeSpec) -> Vec<Action> {
    if VolumePhase::of(volume) == Some(VolumePhase::Failed) {
        return Vec::new();
    }
    let Some((reason, message)) = cannot_reclaim(volume, spec) else {
        return set_volume_phase(volume, VolumePhase::Released, None);
    };
    let mut actions = set_volume_phase(volume, VolumePhase::Failed, Some(message.clone()));
    actions.push(Action::warning(volume, reason, message));
    actions
}

/// Why the reclaim policy cannot be carried out: an Event's reason and message.
fn cannot_reclaim(volume: &PersistentVolume, spec: &PersistentVolumeSpec) -> Option<(&'static str, String)> {
    let has_deleter = meta::annotation(volume, PROVISIONED_BY).is_some() || spec.csi.is_some();
    match ReclaimPolicy::of(volume) {
        Some(ReclaimPolicy::Delete) if !has_deleter => {
            Some(("VolumeFailedDelete", no_deleter_message(meta::name(volume), spec)))
        }
        Some(ReclaimPolicy::Recycle) => {
            Some(("VolumeFailedRecycle", "No recycler plugin found for the volume!".to_owned()))
        }
        _ => None,
    }
}

/// Upstream's text, which depends on the plugin that it has for the volume.
fn no_deleter_message(name: &str, spec: &PersistentVolumeSpec) -> String {
    if let Some(source) = &spec.host_path
        && !source.path.contains("/tmp/")
    {
        return format!("host_path deleter only supports /tmp/.+ but received provided {}", source.path);
    }
    let missing = if spec.nfs.is_some() { "deletable volume plugin" } else { "volume plugin" };
    format!("error getting deleter volume plugin for volume {name:?}: no {missing} matched")
}
