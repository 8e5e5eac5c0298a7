//! Finalizers that keep claims, volumes and VolumeAttributesClasses while they are in use (upstream
//! `pkg/controller/volume/{pvcprotection,pvprotection,vacprotection}`).
//!
//! A live object gets the finalizer, and a deleted one loses it once it is unused. A claim is in use while a scheduled
//! pod mounts it, a volume while it is `Bound`, and a class while a claim or a volume names it.
//!
//! - A pod with a deletion grace period of zero does not hold its own ephemeral claim: in a foreground deletion each
//!   would wait for the other.
//! - The finalizers are replaced as a whole list, so the patch carries the resourceVersion.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::VolumeAttributesClass,
};
use serde_json::json;
use xebec_api::typed::{enums::VolumePhase, volume::is_ephemeral_of};
use xebec_cached_pod::CachedPod;

use crate::{
    action::Action,
    meta::{self, Object},
};

const CLAIM: &str = "kubernetes.io/pvc-protection";
const VOLUME: &str = "kubernetes.io/pv-protection";
const ATTRIBUTES_CLASS: &str = "kubernetes.io/vac-protection";

/// Names of the claims that a pod uses.
#[must_use]
pub fn claims_of(pod: &CachedPod) -> Vec<String> {
    let volumes = pod.spec.volumes.iter().flatten();
    let names = volumes.filter_map(|volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", meta::name(pod), volume.name)),
        (None, None) => None,
    });
    names.collect()
}

/// Keeps a claim for the pods of its namespace. One without a node has not seen it yet.
#[must_use]
pub fn keep_claim(claim: &PersistentVolumeClaim, pods: &[Arc<CachedPod>]) -> Option<Action> {
    let uses = |pod: &Arc<CachedPod>| {
        // In a foreground deletion such a pod waits for its own claim.
        let is_shut_down = pod.metadata.deletion_grace_period_seconds == Some(0);
        let holds_own = !is_shut_down && is_ephemeral_of(claim, meta::uid(&**pod));
        mounts(pod, claim, holds_own) && pod.is_bound()
    };

    keep(claim, CLAIM, || pods.iter().any(uses))
}

/// Whether a pod names a claim. The claim of an ephemeral volume counts only if it is the pod's own.
pub(crate) fn mounts(pod: &CachedPod, claim: &PersistentVolumeClaim, is_own: bool) -> bool {
    let mut volumes = pod.spec.volumes.iter().flatten();
    volumes.any(|volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => source.claim_name == meta::name(claim),
        (None, Some(_)) => is_own && format!("{}-{}", meta::name(pod), volume.name) == meta::name(claim),
        (None, None) => false,
    })
}

/// Keeps a volume for its claim.
#[must_use]
pub fn keep_volume(volume: &PersistentVolume) -> Option<Action> {
    let phase = VolumePhase::of(volume);
    keep(volume, VOLUME, || phase == Some(VolumePhase::Bound))
}

/// The VolumeAttributesClasses that a claim asks for, has, or is being modified to.
#[must_use]
pub fn attributes_classes_of_claim(claim: &PersistentVolumeClaim) -> Vec<String> {
    let status = claim.status.as_ref();
    let names = [
        claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.clone()),
        status.and_then(|status| status.current_volume_attributes_class_name.clone()),
        status.and_then(|status| status.modify_volume_status.as_ref()?.target_volume_attributes_class_name.clone()),
    ];
    names.into_iter().flatten().collect()
}

/// The VolumeAttributesClass of a volume, if it has one.
#[must_use]
pub fn attributes_classes_of_volume(volume: &PersistentVolume) -> Vec<String> {
    volume.spec.iter().filter_map(|spec| spec.volume_attributes_class_name.clone()).collect()
}

/// Keeps a VolumeAttributesClass while a claim or a volume names it.
#[must_use]
pub fn keep_attributes_class(class: &VolumeAttributesClass, is_used: bool) -> Option<Action> {
    keep(class, ATTRIBUTES_CLASS, || is_used)
}

/// Adds `finalizer` to a live object, and removes it from a deleted one that is no longer in use.
pub(crate) fn keep<K: Object>(object: &K, finalizer: &str, is_used: impl FnOnce() -> bool) -> Option<Action>
where
    K::Scope: 'static,
{
    match (meta::is_deleting(object), meta::has_finalizer(object, finalizer)) {
        (false, false) => Some(set_finalizer(object, finalizer, true)),
        (true, true) if !is_used() => Some(set_finalizer(object, finalizer, false)),
        _ => None,
    }
}

/// Adds or removes a finalizer. A merge patch replaces the whole list, so the resourceVersion is a precondition.
pub(crate) fn set_finalizer<K: Object>(object: &K, finalizer: &str, is_present: bool) -> Action
where
    K::Scope: 'static,
{
    let metadata = object.metadata();
    let others = metadata.finalizers.iter().flatten().map(String::as_str).filter(|have| *have != finalizer);
    let finalizers: Vec<&str> = others.chain(is_present.then_some(finalizer)).collect();
    let body = json!({ "metadata": { "resourceVersion": metadata.resource_version, "finalizers": finalizers } });
    Action::patch(object, body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_goes_when_no_pod_uses_it() {
        let claim = |meta: serde_json::Value| -> PersistentVolumeClaim {
            let mut body = json!({ "metadata": { "name": "c", "namespace": "a" } });
            body["metadata"].as_object_mut().unwrap().extend(meta.as_object().unwrap().clone());
            serde_json::from_value(body).unwrap()
        };
        let pod = |node: &str| -> Arc<CachedPod> {
            let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }]);
            let spec = json!({ "containers": [], "nodeName": node, "volumes": volumes });
            Arc::new(serde_json::from_value(json!({ "metadata": { "name": "p" }, "spec": spec })).unwrap())
        };
        let finalizers = |claim: &PersistentVolumeClaim, pods: &[Arc<CachedPod>]| {
            let Some(Action::Patch { body, .. }) = keep_claim(claim, pods) else { return None };
            Some(body["metadata"]["finalizers"].clone())
        };
        assert_eq!(finalizers(&claim(json!({ "finalizers": ["x"] })), &[]), Some(json!(["x", CLAIM])));
        let kept = json!({ "finalizers": [CLAIM, "x"], "deletionTimestamp": "2027-01-01T00:00:00Z" });
        let going = claim(kept);
        assert_eq!(finalizers(&going, &[pod("n")]), None);
        assert_eq!(finalizers(&going, &[pod("")]), Some(json!(["x"])));
    }

    #[test]
    fn an_attributes_class_is_kept_while_it_is_named() {
        use crate::testing::{parse, written};
        let status = json!({ "currentVolumeAttributesClassName": "now",
            "modifyVolumeStatus": { "status": "Pending", "targetVolumeAttributesClassName": "next" } });
        let claim = parse(json!({ "spec": { "volumeAttributesClassName": "wanted" }, "status": status }));
        assert_eq!(attributes_classes_of_claim(&claim), ["wanted", "now", "next"]);
        let metadata = json!({ "finalizers": [ATTRIBUTES_CLASS], "deletionTimestamp": "2027-01-01T00:00:00Z" });
        let class = parse(json!({ "metadata": metadata }));
        assert!(keep_attributes_class(&class, true).is_none());
        assert_eq!(written(keep_attributes_class(&class, false).as_slice())["metadata"]["finalizers"], json!([]));
    }

    #[test]
    fn an_ephemeral_volume_holds_only_its_own_claim_until_the_pod_is_shut_down() {
        use crate::testing::parse;
        for (owner, grace, is_released) in [("p", 0, true), ("p", 30, false), ("other", 30, true)] {
            let claim = parse(
                json!({ "metadata": { "name": "p-v", "finalizers": [CLAIM], "deletionTimestamp": "2026-01-01T00:00:00Z",
            "ownerReferences": [{ "uid": owner, "controller": true }] } }),
            );
            let pod = parse(json!({ "metadata": { "name": "p", "uid": "p", "deletionGracePeriodSeconds": grace },
            "spec": { "nodeName": "n", "volumes": [{ "name": "v", "ephemeral": {} }] } }));
            assert_eq!(keep_claim(&claim, &[pod]).is_some(), is_released);
        }
    }
}
