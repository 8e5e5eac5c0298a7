//! PersistentVolumes and the claims to them (upstream `pkg/controller/volume/persistentvolume`): a claim gets the smallest
//! volume that fits, and both name each other.
//!
//! The volume's side is written first, at the version that was seen: two claims never get the same volume. Everything after
//! that only completes what the volume says.

use std::{collections::HashSet, sync::Arc};

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec},
    storage::v1::StorageClass,
};
use serde_json::json;
use xebec_api::typed::volume::{BOUND_BY_CONTROLLER, CLASS_BETA, held_by, mismatch};
pub use xebec_api::typed::volume::{
    SELECTED_NODE, class_of, fits, is_for, provisioner, reserve, smallest, waits_for_consumer,
};

use crate::{action::Action, meta};

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const IS_DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
pub(crate) const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const PROVISIONER_BETA: &str = "volume.beta.kubernetes.io/storage-provisioner";

/// What is seen of one claim.
#[derive(Debug)]
pub struct ClaimObserved {
    /// The claim.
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
        _ if completed => lose(claim),
        _ if meta::is_deleting(claim) => Vec::new(),
        Some(volume) if is_unreserved(volume) => match mismatch(volume, claim) {
            Some(why) => wait(claim, "VolumeMismatch", format!("Cannot bind to requested volume {name:?}: {why}")),
            None => vec![Action::patch(&**volume, reserve(volume, claim))],
        },
        Some(_) => wait(claim, "FailedBinding", format!("volume {name:?} already bound to a different claim.")),
        None if !name.is_empty() => set_phase(claim, "Pending"),
        None => find(observed),
    }
}

fn is_unreserved(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
}

/// Hides the volumes that have lost their `claimRef` from all but the claim whose data they have.
pub fn hide_held_volumes(observed: &mut ClaimObserved, claims: &[Arc<PersistentVolumeClaim>]) {
    let others = claims.iter().filter(|claim| claim.metadata.uid != observed.claim.metadata.uid);
    let held: HashSet<&str> = others.filter_map(|claim| held_by(claim)).collect();
    observed.volumes.retain(|volume| !is_unreserved(volume) || !held.contains(meta::name(&**volume)));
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
        || observed.volumes.iter().any(|volume| is_for(volume, claim) || fits(volume, claim))
    {
        return None;
    }
    let defaults = classes.iter().map(|class| &**class);
    let defaults =
        defaults.filter(|class| IS_DEFAULT_CLASS.iter().any(|key| meta::annotation(*class, key) == Some("true")));
    let class = defaults.max_by_key(|class| (meta::created(*class), std::cmp::Reverse(meta::name(*class))))?;
    Some(Action::patch(claim, json!({ "spec": { "storageClassName": meta::name(class) } })))
}

fn find(observed: &ClaimObserved) -> Vec<Action> {
    let (claim, class) = (&*observed.claim, observed.class.as_deref());
    if let Some(volume) = observed.volumes.iter().find(|volume| is_for(volume, claim)) {
        return bind(claim, volume);
    }
    if waits_for_consumer(class) && meta::annotation(claim, SELECTED_NODE).is_none() {
        let message = "waiting for first consumer to be created before binding";
        return wait(claim, "WaitForFirstConsumer", message.to_owned());
    }
    // The scheduler reserves what fits the pod's node itself; here only volumes that fit any node are given.
    if !waits_for_consumer(class)
        && let Some(volume) = smallest(&observed.volumes, claim)
    {
        return vec![Action::patch(&**volume, reserve(volume, claim))];
    }
    if let Some(provisioner) = provisioner(class) {
        return order(claim, provisioner);
    }
    let message = if class_of(claim).is_empty() {
        "no persistent volumes available for this claim and no storage class is set".to_owned()
    } else if class.is_none() {
        format!("storageclass.storage.k8s.io {:?} not found", class_of(claim))
    } else {
        "no persistent volumes available for this claim".to_owned()
    };
    let reason = if class.is_none() && !class_of(claim).is_empty() { "ProvisioningFailed" } else { "FailedBinding" };
    wait(claim, reason, message)
}

/// Hands the claim to its provisioner, which watches for the annotation with its name.
fn order(claim: &PersistentVolumeClaim, provisioner: &str) -> Vec<Action> {
    if meta::annotation(claim, PROVISIONER) == Some(provisioner) {
        return set_phase(claim, "Pending");
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
    );
    let annotations = json!({ PROVISIONER: provisioner, PROVISIONER_BETA: provisioner });
    let event = (provisioner != xebec_api::typed::csi::LOCAL_DRIVER)
        .then(|| Action::event(claim, false, "ExternalProvisioning", message));
    event.into_iter().chain([Action::patch(claim, json!({ "metadata": { "annotations": annotations } }))]).collect()
}

/// Completes a binding that the volume records: the claim's `volumeName`, then its status.
fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Vec<Action> {
    let mut actions = Vec::new();
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if reference.is_some_and(|reference| reference.uid.as_deref().unwrap_or_default().is_empty()) {
        actions.push(Action::patch(volume, reserve(volume, claim)));
    }
    let named = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()) == Some(meta::name(volume));
    if !named || meta::annotation(claim, BIND_COMPLETED).is_none() {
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
    wanted.phase = Some("Bound".to_owned());
    wanted.access_modes = has.access_modes;
    // Later it follows the file system, which grows after its volume.
    if status.phase != wanted.phase || status.capacity.is_none() {
        wanted.capacity = has.capacity;
    }
    if wanted != status {
        let body = json!({ "phase": wanted.phase, "accessModes": wanted.access_modes, "capacity": wanted.capacity });
        actions.push(Action::patch_status(claim, body));
    }
    actions
}

fn lose(claim: &PersistentVolumeClaim) -> Vec<Action> {
    let mut actions = set_phase(claim, "Lost");
    if !actions.is_empty() {
        let message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!".to_owned();
        actions.insert(0, Action::event(claim, true, "ClaimLost", message));
    }
    actions
}

fn wait(claim: &PersistentVolumeClaim, reason: &'static str, message: String) -> Vec<Action> {
    let mut actions =
        vec![Action::event(claim, matches!(reason, "ProvisioningFailed" | "VolumeMismatch"), reason, message)];
    actions.extend(set_phase(claim, "Pending"));
    actions
}

fn set_phase(claim: &PersistentVolumeClaim, phase: &str) -> Vec<Action> {
    let now = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    if now == Some(phase) { Vec::new() } else { vec![Action::patch_status(claim, json!({ "phase": phase }))] }
}

/// What is seen of one volume.
#[derive(Debug)]
pub struct VolumeObserved {
    /// The volume.
    pub volume: Arc<PersistentVolume>,
    /// The claim that it names, whichever its UID.
    pub claim: Option<Arc<PersistentVolumeClaim>>,
}

/// Sets the volume's phase. A released volume's data is left to its provisioner, or to an administrator.
#[must_use]
pub fn reconcile_volume(observed: &VolumeObserved) -> Vec<Action> {
    let volume = &*observed.volume;
    let spec = volume.spec.clone().unwrap_or_default();
    let claim = observed.claim.as_deref();
    let status = volume.status.as_ref();
    let now = status.and_then(|status| status.phase.as_deref()).unwrap_or_default();
    let reserved =
        spec.claim_ref.as_ref().is_some_and(|reference| reference.uid.as_deref().unwrap_or_default().is_empty());
    let phase = match (&spec.claim_ref, claim) {
        (None, _) => "Available",
        (Some(_), Some(claim)) if is_for(volume, claim) => {
            let named = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()) == Some(meta::name(volume));
            if named { "Bound" } else { "Available" }
        }
        (Some(_), _) if reserved => "Available",
        (Some(_), _) => "Released",
    };
    if now == phase || now == "Failed" && phase == "Released" {
        return Vec::new();
    }
    if phase == "Released"
        && let Some(why) = cannot_reclaim(volume, &spec)
    {
        return vec![
            Action::event(volume, true, "VolumeFailedDelete", why.clone()),
            Action::patch_status(volume, json!({ "phase": "Failed", "message": why, "reason": "VolumeFailedDelete" })),
        ];
    }
    vec![Action::patch_status(volume, json!({ "phase": phase, "message": null, "reason": null }))]
}

/// Why the reclaim policy cannot be carried out.
fn cannot_reclaim(volume: &PersistentVolume, spec: &PersistentVolumeSpec) -> Option<String> {
    let made = meta::annotation(volume, "pv.kubernetes.io/provisioned-by").is_some() || spec.csi.is_some();
    match spec.persistent_volume_reclaim_policy.as_deref() {
        Some("Delete") if !made => {
            Some(format!("no deletable volume plugin matched for volume {}", meta::name(volume)))
        }
        Some("Recycle") => Some("No recycler plugin found for the volume!".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn claim(extra: Value) -> PersistentVolumeClaim {
        let mut claim = json!({ "metadata": { "name": "c", "namespace": "a", "uid": "u1" }, "status": { "phase": "Pending" },
            "spec": { "accessModes": ["ReadWriteOnce"], "storageClassName": "s", "resources": { "requests": { "storage": "1Gi" } } } });
        for (key, value) in extra.as_object().unwrap() {
            claim["spec"][key] = value.clone();
        }
        serde_json::from_value(claim).unwrap()
    }

    fn volume(name: &str, size: &str) -> PersistentVolume {
        let volume = json!({ "metadata": { "name": name, "resourceVersion": "5" }, "status": { "phase": "Available" }, "spec": {
            "accessModes": ["ReadWriteOnce", "ReadOnlyMany"], "storageClassName": "s", "capacity": { "storage": size } } });
        serde_json::from_value(volume).unwrap()
    }

    fn class(mode: &str, provisioner: &str) -> StorageClass {
        let class = json!({ "metadata": { "name": "s" }, "provisioner": provisioner, "volumeBindingMode": mode });
        serde_json::from_value(class).unwrap()
    }

    fn shown(claim: &PersistentVolumeClaim, class: StorageClass, volumes: &[PersistentVolume]) -> Vec<String> {
        let observed = ClaimObserved {
            claim: Arc::new(claim.clone()),
            class: Some(Arc::new(class)),
            volumes: volumes.iter().cloned().map(Arc::new).collect(),
        };
        reconcile_claim(&observed).iter().map(|action| action.to_string().chars().take(50).collect()).collect()
    }

    #[test]
    fn a_claim_gets_the_smallest_volume_that_fits() {
        let now = || class("Immediate", "kubernetes.io/no-provisioner");
        let volumes = [volume("big", "9Gi"), volume("fit", "2Gi"), volume("small", "500Mi")];
        assert_eq!(shown(&claim(json!({})), now(), &volumes), ["patch persistentvolumes fit"]);
        assert!(
            shown(&claim(json!({ "accessModes": ["ReadWriteMany"] })), now(), &volumes)[0]
                .starts_with("event FailedBinding")
        );
        let named = claim(json!({ "volumeName": "big" }));
        assert_eq!(shown(&named, now(), &volumes), ["patch persistentvolumes big"]);
    }

    #[test]
    fn both_sides_name_each_other_and_say_so() {
        let (wanted, mut has) = (claim(json!({})), volume("v", "2Gi"));
        let patch = reserve(&has, &wanted);
        assert_eq!(patch["metadata"]["resourceVersion"], "5");
        has.spec.as_mut().unwrap().claim_ref = serde_json::from_value(patch["spec"]["claimRef"].clone()).unwrap();
        let steps = shown(&wanted, class("WaitForFirstConsumer", "kubernetes.io/no-provisioner"), &[has.clone()]);
        assert_eq!(steps, ["patch persistentvolumeclaims a/c", "patch persistentvolumeclaims a/c status"]);
        let bound = Arc::new(claim(json!({ "volumeName": "v" })));
        let phase = |claim: Option<&Arc<PersistentVolumeClaim>>| {
            let actions = reconcile_volume(&VolumeObserved { volume: Arc::new(has.clone()), claim: claim.cloned() });
            let Some(Action::Patch { body, .. }) = actions.into_iter().next() else { return String::new() };
            body["status"]["phase"].as_str().unwrap().to_owned()
        };
        assert_eq!((phase(Some(&bound)), phase(None)), ("Bound".to_owned(), "Released".to_owned()));
    }

    #[test]
    fn volumes_are_ordered_when_a_pod_has_a_node() {
        let waiting = class("WaitForFirstConsumer", "example.com/disk");
        let mut wanted = claim(json!({}));
        assert!(shown(&wanted, waiting.clone(), &[volume("v", "2Gi")])[0].starts_with("event WaitForFirstConsumer"));
        wanted.metadata.annotations = Some([(SELECTED_NODE.to_owned(), "n1".to_owned())].into());
        assert_eq!(shown(&wanted, waiting, &[volume("v", "2Gi")])[1], "patch persistentvolumeclaims a/c");
    }

    #[test]
    fn a_named_volume_must_satisfy_the_claim() {
        let named = claim(json!({ "volumeName": "v" }));
        let steps = shown(&named, class("Immediate", "x"), &[volume("v", "500Mi")]);
        assert!(steps.len() == 1 && steps[0].starts_with("event VolumeMismatch"), "{steps:?}");
    }

    #[test]
    fn a_claim_without_a_class_gets_a_later_default() {
        let mut default = class("Immediate", "x");
        default.metadata.annotations = Some([(IS_DEFAULT_CLASS[0].to_owned(), "true".to_owned())].into());
        let assigns = |name: Value, class: &StorageClass| {
            let claim = Arc::new(claim(json!({ "storageClassName": name })));
            let observed = ClaimObserved { claim, class: None, volumes: Vec::new() };
            assign_default_class(&observed, &[Arc::new(class.clone())]).is_some()
        };
        assert!(assigns(Value::Null, &default));
        assert!(!assigns(json!(""), &default));
        assert!(!assigns(Value::Null, &class("Immediate", "x")));
    }

    #[test]
    fn a_volume_without_its_claim_ref_goes_back_to_its_claim_alone() {
        use crate::testing::{parse, printed};
        let size = json!({ "storage": "1Gi" });
        let claim = |uid: &str, volume: &str, annotations, phase: &str| -> Arc<PersistentVolumeClaim> {
            parse(json!({ "metadata": { "name": uid, "uid": uid, "annotations": annotations },
            "spec": { "volumeName": volume, "resources": { "requests": size } }, "status": { "phase": phase } }))
        };
        let completed = json!({ BIND_COMPLETED: "yes" });
        let claims = [
            claim("owner", "v", completed.clone(), "Bound"),
            claim("any", "", json!({}), "Pending"),
            claim("named", "v", json!({}), "Pending"),
            claim("forged", "v", completed, "Lost"),
        ];

        for claim in &claims {
            let volume = json!({ "metadata": { "name": "v" }, "spec": { "capacity": size }, "status": { "phase": "Available" } });
            let mut observed = ClaimObserved { claim: claim.clone(), class: None, volumes: vec![parse(volume)] };
            hide_held_volumes(&mut observed, &claims);
            let is_reserved = printed(&reconcile_claim(&observed)) == ["patch persistentvolumes v"];
            assert_eq!(is_reserved, meta::name(&**claim) == "owner");
        }
    }
}
