//! Whether a pod's volume is ready on its node, after the scheduler has asked for it (upstream `volumeBinder.checkBindings`).
//!
//! A binding cannot be taken back. So the pod is bound only once its volume is known to be usable there: a provisioner may have made
//! it in another zone.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use xebec_api::typed::{selector, volume};
use xebec_scheduler_core::VolumeStep;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Ready,
    Waiting,
    /// The step can no longer succeed, and the pod is scheduled again.
    Failed(String),
}

pub(crate) fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata.annotations.as_ref()?.get(volume::SELECTED_NODE).map(String::as_str)
}

/// The name of the volume that a step is about, if that is known yet.
pub(crate) fn volume_name<'a>(step: &'a VolumeStep, claim: &'a PersistentVolumeClaim) -> Option<&'a str> {
    match step {
        VolumeStep::Reserve { volume, .. } => volume.metadata.name.as_deref(),
        VolumeStep::Order { .. } => bound_volume(claim),
    }
}

fn bound_volume(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

/// `claim` is current. `cached` is the volume of [`volume_name`], as a cache has it.
pub(crate) fn progress(
    step: &VolumeStep,
    claim: &PersistentVolumeClaim,
    cached: Option<&PersistentVolume>,
    node: &Node,
) -> Progress {
    let node_name = node.metadata.name.as_deref().unwrap_or_default();
    let name = volume_name(step, claim).unwrap_or_default();

    let has_lost_claim = match step {
        // Another pod of the same claim has reserved another volume, perhaps on another node.
        VolumeStep::Reserve { .. } => bound_volume(claim).is_some_and(|bound| bound != name),
        // A provisioner that gives up on the node removes the selection.
        VolumeStep::Order { .. } => selected_node(claim) != Some(node_name),
    };
    if has_lost_claim || claim.metadata.deletion_timestamp.is_some() {
        let claim = claim.metadata.name.as_deref().unwrap_or_default();
        return Progress::Failed(format!("provisioning failed for PVC {claim:?}"));
    }

    // The reservation was a write to that very version, so each later one shows what became of it.
    if let VolumeStep::Reserve { volume: chosen, .. } = step {
        let is_later = |now: &PersistentVolume| now.metadata.resource_version != chosen.metadata.resource_version;
        if cached.is_none_or(|now| is_later(now) && !volume::is_for(now, claim)) {
            return Progress::Failed(format!("pv {name:?} was deleted, or is not reserved any more"));
        }
    }

    match cached {
        Some(found) if !is_accessible_from(found, node) => {
            Progress::Failed(format!("pv {name:?} node affinity doesn't match node {node_name:?}"))
        }
        Some(_) if volume::held_by(claim).is_some() => Progress::Ready,
        _ => Progress::Waiting,
    }
}

fn is_accessible_from(volume: &PersistentVolume, node: &Node) -> bool {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    required.is_none_or(|required| {
        required
            .node_selector_terms
            .iter()
            .any(|term| selector::term_matches(term, name, node.metadata.labels.as_ref()))
    })
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn parse<T: DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    fn claim(bound_to: Option<&str>) -> PersistentVolumeClaim {
        let mut annotations = json!({volume::SELECTED_NODE: "n"});
        if bound_to.is_some() {
            annotations["pv.kubernetes.io/bind-completed"] = "yes".into();
        }
        let metadata = json!({"namespace": "a", "name": "data", "uid": "1", "annotations": annotations});
        parse(json!({"metadata": metadata, "spec": {"volumeName": bound_to}, "status": {"phase": "Bound"}}))
    }

    fn disk(zone: &str, version: &str, claim: Option<&str>) -> PersistentVolume {
        let term = json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]});
        let reference = claim.map(|name| json!({"namespace": "a", "name": name, "uid": "1"}));
        let spec = json!({"claimRef": reference, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        parse(json!({"metadata": {"name": "disk", "resourceVersion": version}, "spec": spec}))
    }

    fn node() -> Node {
        parse(json!({"metadata": {"name": "n", "labels": {"zone": "east"}}}))
    }

    #[test]
    fn a_provisioned_volume_must_be_known_and_accessible() {
        let step = VolumeStep::Order { claim: claim(None).into() };
        let with = |cached: Option<PersistentVolume>| progress(&step, &claim(Some("disk")), cached.as_ref(), &node());

        assert_eq!(with(None), Progress::Waiting);
        assert_eq!(with(Some(disk("east", "1", Some("data")))), Progress::Ready);
        assert_eq!(
            with(Some(disk("west", "1", Some("data")))),
            Progress::Failed(r#"pv "disk" node affinity doesn't match node "n""#.into())
        );
    }

    #[test]
    fn a_wait_ends_when_the_reserved_volume_is_deleted_or_released() {
        let step = VolumeStep::Reserve { volume: disk("east", "1", None).into(), claim: claim(None).into() };
        let waits = |cached: Option<PersistentVolume>| {
            progress(&step, &claim(None), cached.as_ref(), &node()) == Progress::Waiting
        };

        assert!(waits(Some(disk("east", "1", None))), "the cache lags");
        assert!(waits(Some(disk("east", "2", Some("data")))));
        assert!(!waits(Some(disk("east", "3", None))));
        assert!(!waits(None));
    }
}
