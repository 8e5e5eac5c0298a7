//! What an undo must know about single kinds: which do not return, and in which form the others do.

use super::selector::{is_released, is_volume};
use crate::ObjectRef;
use crate::documents::LossReason;
use jiff::Timestamp;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use xebec_api::meta;
use xebec_api::typed::csi::LOCAL_DRIVER;
use xebec_api::typed::local_volume::{self, Directory};
use xebec_api::typed::{network_policy, volume::CLAIM_GONE_SINCE};

pub(super) const CRD_GROUP: &str = "apiextensions.k8s.io";
const TOKEN: &str = "kubernetes.io/service-account-token";
const BOOTSTRAP_TOKEN: &str = "bootstrap.kubernetes.io/token";
const HELM_RELEASE: &str = "helm.sh/release.v1";
/// Finalizers that only delay a deletion, or whose effect is reported otherwise.
const HARMLESS_FINALIZERS: [&str; 12] = [
    "orphan",
    "foregroundDeletion",
    "kubernetes.io/pvc-protection",
    "kubernetes.io/pv-protection",
    "kubernetes.io/vac-protection",
    "customresourcecleanup.apiextensions.k8s.io",
    "networking.k8s.io/service-cidr-finalizer",
    "resource.kubernetes.io/delete-protection",
    "snapshot.storage.kubernetes.io/pvc-as-source-protection",
    "external-provisioner.volume.kubernetes.io/finalizer",
    "kubernetes.io/pv-controller",
    local_volume::FINALIZER,
];

/// Whether it is a Namespace or a CRD, whose deletion deletes its contents.
pub fn is_container(object: &ObjectRef) -> bool {
    object.is("", "namespaces") || object.is(CRD_GROUP, "customresourcedefinitions")
}

/// Whether controllers make it from other objects. Its old version would name pods and addresses that are gone.
pub(super) fn is_derived(object: &ObjectRef, value: &Value) -> bool {
    match (object.group.as_str(), object.resource.as_str()) {
        ("", "pods") | ("storage.k8s.io", "volumeattachments" | "csinodes" | "csistoragecapacities") => true,
        ("", "configmaps") => object.name == "kube-root-ca.crt" || object.namespace == network_policy::NAMESPACE,
        ("", "endpoints") => meta::label(value, "endpoints.kubernetes.io/managed-by") == Some("endpoint-controller"),
        ("discovery.k8s.io", "endpointslices") => matches!(
            meta::label(value, "endpointslice.kubernetes.io/managed-by"),
            Some("endpointslice-controller.k8s.io" | "endpointslicemirroring-controller.k8s.io")
        ),
        _ => false,
    }
}

fn is_secret_of_type(object: &ObjectRef, value: &Value, wanted: &str) -> bool {
    object.is("", "secrets") && value["type"] == wanted
}

/// Whether its creation takes another write. Helm upgrades no release that is pending, so none returns to that state.
pub(super) fn is_unfinished(object: &ObjectRef, value: &Value) -> bool {
    is_secret_of_type(object, value, HELM_RELEASE)
        && meta::label(value, "status").is_some_and(|status| status.starts_with("pending-"))
}

/// Whether tokens are valid for as long as an object with its UID exists.
pub(super) fn is_credential(object: &ObjectRef, value: &Value) -> bool {
    object.is("", "serviceaccounts") || is_secret_of_type(object, value, TOKEN)
}

/// The UID of a credential that returns after its deletion at `revision`. Each attempt and each server computes the same.
pub(super) fn successor_uid(uid: &str, revision: i64) -> String {
    let hash = Sha256::digest(format!("{uid}@{revision}"));
    let hex: Vec<String> = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    let hex = hex.concat();
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}

/// Gives a credential a new UID. The token controller fills a Secret that has no token.
pub(super) fn renew(credential: &mut Value, uid: &str) {
    meta::set_uid(credential, uid);
    meta::remove(credential, &["data", "token"]);
    meta::remove(credential, &["metadata", "annotations", "kubernetes.io/service-account.uid"]);
}

/// Lets owner references follow the owners that have new UIDs, which are given by their old ones.
pub fn rename_owners(dependent: &mut Value, new_uids: &BTreeMap<String, String>) {
    let owners = meta::get_mut(dependent, &["metadata", "ownerReferences"]).and_then(Value::as_array_mut);
    for owner in owners.into_iter().flatten() {
        if let Some(uid) = new_uids.get(meta::str_at(owner, &["uid"])) {
            meta::set(owner, &["uid"], uid.as_str().into());
        }
    }
}

/// Why a removed object is not restored, if it is not. `was_released` is of a volume.
pub(super) fn obstacle(
    object: &ObjectRef,
    value: &Value,
    was_released: bool,
    keeps_tokens: bool,
) -> Option<LossReason> {
    if object.is("", "nodes") {
        return Some(LossReason::NodeNotRegistered);
    }
    if is_secret_of_type(object, value, BOOTSTRAP_TOKEN) && !keeps_tokens {
        return Some(LossReason::BootstrapToken);
    }

    let driver = deleter(value).filter(|driver| is_volume(object) && was_released && *driver != LOCAL_DRIVER)?;
    Some(LossReason::VolumeDeleted { driver: driver.to_owned() })
}

pub(super) const RECLAIM_POLICY: [&str; 2] = ["spec", "persistentVolumeReclaimPolicy"];

/// Whether a volume keeps its data when it is released.
pub(super) fn is_retained(volume: &Value) -> bool {
    meta::str_at(volume, &RECLAIM_POLICY) == "Retain"
}

/// Who deletes a volume's data once it is released.
fn deleter(volume: &Value) -> Option<&str> {
    if meta::str_at(volume, &RECLAIM_POLICY) != "Delete" {
        return None;
    }
    let driver = meta::get(volume, &["spec", "csi", "driver"]).and_then(Value::as_str);
    driver.or_else(|| meta::annotation(volume, "pv.kubernetes.io/provisioned-by"))
}

/// What may have become of the data of a volume that was released, and returns.
pub(super) fn data_at_risk(volume: &Value) -> Option<LossReason> {
    let driver = deleter(volume)?;
    if driver != LOCAL_DRIVER {
        return Some(LossReason::VolumeReleased { driver: driver.to_owned() });
    }

    let node = meta::str_at(volume, &["spec", "csi", "volumeAttributes", local_volume::NODE_ATTRIBUTE]);
    meta::annotation(volume, Directory::ANNOTATION).map(|_| LossReason::DataOnNode { node: node.to_owned() })
}

/// Makes a volume `Bound` again, for a claim that returns. `bound` is the volume before its release, if that is known.
pub fn bind_again(volume: &mut Value, bound: Option<&Value>) {
    if is_released(volume) {
        volume["status"] = serde_json::json!({"phase": "Bound"});
    }
    meta::remove(volume, &["metadata", "annotations", CLAIM_GONE_SINCE]);

    // A node confirms the deletion of a directory that it never made too. With any record, it would not make one.
    let Some(bound) = bound else { return };
    match meta::annotation(bound, Directory::ANNOTATION) {
        Some(record) => meta::set_annotation(volume, Directory::ANNOTATION, record),
        None => {
            meta::remove(volume, &["metadata", "annotations", Directory::ANNOTATION]);
        }
    }
}

/// Drops from a removed object what has stopped being true.
pub(super) fn prepare_restore(object: &ObjectRef, value: &mut Value) {
    match (object.group.as_str(), object.resource.as_str()) {
        // The quota is counted again, and the claim's devices may have gone to another.
        ("", "resourcequotas") | ("resource.k8s.io", "resourceclaims") => {
            meta::remove(value, &["status"]);
        }
        ("", "persistentvolumeclaims") => drop_scaled_down_owner(value),
        _ => {}
    }
}

/// A namespace's pods are deleted first, and a Job counts them as failed. One that has failed since that deletion `began` runs again.
pub(super) fn forget_failure(job: &mut Value, began: Timestamp) {
    let is_caused = |condition: &Value| {
        let time = meta::str_at(condition, &["lastTransitionTime"]).parse::<Timestamp>();
        time.is_ok_and(|time| time.as_second() >= began.as_second())
    };
    let is_failure = |condition: &&Value| matches!(meta::str_at(condition, &["type"]), "Failed" | "FailureTarget");

    let failures: Vec<&Value> = meta::list_at(job, &["status", "conditions"]).iter().filter(is_failure).collect();
    if !failures.is_empty() && failures.into_iter().all(is_caused) {
        for field in ["conditions", "failed", "failedIndexes", "uncountedTerminatedPods"] {
            meta::remove(job, &["status", field]);
        }
    }
}

/// A StatefulSet gives a claim to its pod, so that it goes with it. Such a claim's name ends in the pod's.
pub(super) fn drop_scaled_down_owner(claim: &mut Value) {
    let name = meta::name(claim).to_owned();
    let is_its_pod =
        |owner: &Value| owner["kind"] == "Pod" && name.ends_with(&format!("-{}", meta::str_at(owner, &["name"])));
    if let Some(Value::Array(owners)) = meta::get_mut(claim, &["metadata", "ownerReferences"]) {
        owners.retain(|owner| !is_its_pod(owner));
    }
}

/// `live` without its deletion, which made `marked` of `before`.
pub(super) fn without_deletion(object: &ObjectRef, live: &Value, before: &Value, marked: &Value) -> Value {
    let mut value = live.clone();
    meta::remove(&mut value, &["metadata", "deletionTimestamp"]);
    meta::remove(&mut value, &["metadata", "deletionGracePeriodSeconds"]);

    let mut finalizers = meta::finalizers(before);
    for later in meta::finalizers(live) {
        let is_of_deletion =
            meta::finalizers(marked).contains(&later) || ["orphan", "foregroundDeletion"].contains(&later);
        if !is_of_deletion && !finalizers.contains(&later) {
            finalizers.push(later);
        }
    }
    meta::set_finalizers(&mut value, &finalizers);

    if object.is("", "namespaces") {
        value["spec"] = before["spec"].clone();
        value["status"] = before["status"].clone();
    } else if is_container(object)
        && let Some(Value::Array(conditions)) = meta::get_mut(&mut value, &["status", "conditions"])
    {
        conditions.retain(|condition| condition["type"] != "Terminating");
    } else if object.is("", "persistentvolumeclaims") {
        drop_scaled_down_owner(&mut value);
    }
    value
}

/// The finalizers of `before` that have done their work. `live` is `None` if the object is gone.
pub(super) fn finalizers_ran(before: &Value, live: Option<&Value>) -> Option<LossReason> {
    let waiting = live.map(meta::finalizers).unwrap_or_default();
    let has_run = |finalizer: &&str| {
        !waiting.contains(finalizer)
            && !HARMLESS_FINALIZERS.contains(finalizer)
            && !finalizer.starts_with("external-attacher/")
    };

    let finalizers: Vec<String> = meta::finalizers(before).into_iter().filter(has_run).map(str::to_owned).collect();
    (!finalizers.is_empty()).then_some(LossReason::FinalizersRan { finalizers })
}

/// An object that was made in place of `old` and stays, with what people had added to `old`. Nothing of its own changes.
pub(super) fn carry_over(object: &ObjectRef, old: &Value, replacement: &Value) -> Value {
    let (maps, fields): (&[&str], &[&str]) = match (object.group.as_str(), object.resource.as_str()) {
        ("", "serviceaccounts") => (&["labels", "annotations"], &["imagePullSecrets", "automountServiceAccountToken"]),
        ("", "namespaces") => (&["labels", "annotations"], &[]),
        ("", "nodes") => (&["labels"], &[]),
        _ => (&[], &[]),
    };

    let mut paths: Vec<Vec<&str>> = fields.iter().map(|field| vec![*field]).collect();
    for map in maps {
        let names = old["metadata"][*map].as_object().into_iter().flat_map(|entries| entries.keys());
        paths.extend(names.map(|name| vec!["metadata", *map, name.as_str()]));
    }

    let mut value = replacement.clone();
    for path in paths {
        if let (Some(added), None) = (meta::get(old, &path), meta::get(replacement, &path)) {
            meta::set(&mut value, &path, added.clone());
        }
    }
    value
}

/// What has a lower rank is written first: what others live in, then data, what pods need, and last what starts pods or
/// intercepts requests.
pub(super) fn rank(object: &ObjectRef, is_custom: bool) -> u8 {
    match (object.group.as_str(), object.resource.as_str()) {
        _ if is_container(object) => 0,
        ("", "persistentvolumes") => 1,
        ("", "persistentvolumeclaims" | "serviceaccounts") => 2,
        // Controllers delete Endpoints without their Service, and tokens without their ServiceAccount.
        ("", "endpoints") | ("discovery.k8s.io", _) => 4,
        ("", "replicationcontrollers") | ("apps" | "batch", _) => 6,
        ("autoscaling" | "admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => 7,
        _ if is_custom => 5,
        _ => 3,
    }
}
