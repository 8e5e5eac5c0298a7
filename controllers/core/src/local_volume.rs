//! The provisioner of node-local volumes (ADRs 0055, 0170). It only writes objects: the node makes a volume's directory when a pod
//! first mounts it, and deletes it when the volume is released.
//!
//! `install` creates the StorageClass and then the CSIDriver, which marks the installation as done, so that a deleted
//! class is not created again. `provision` creates a claim's PersistentVolume on the node that the scheduler selected.
//! `reclaim` deletes a released volume, and removes its finalizer, once the node has confirmed that the directory is deleted.
//!
//! - A volume is named after its claim's UID, so that a retry cannot create a second one.
//! - The StorageClass must name this provisioner too, since a claim's author can write the claim's annotation.
//! - Until then the volume stays `Released`, and an administrator can bind it again. Its deletion carries the resourceVersion
//!   for that reason.
//! - No node is ordered to delete anything. One of an earlier release cannot confirm, so its volumes wait for its upgrade.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim},
    storage::v1::{CSIDriver, StorageClass},
};
use serde_json::{Value, json};
use xebec_api::typed::{
    csi::{DELETE_LOCAL_PREFIX, LOCAL_DRIVER},
    enums::{PodPhase, VolumePhase},
    local_volume::{self, Directory, FINALIZER, NODE_ATTRIBUTE},
    volume::SELECTED_NODE,
};
use xebec_cached_pod::CachedPod;

use crate::{action::Action, meta, volume::PROVISIONER};

const CLASS: &str = "local";
const DEFAULT_ON_USE: &str = "local.xebec.io/default-on-use";

fn create<K: meta::Object + serde::Serialize + serde::de::DeserializeOwned>(object: Value) -> Action
where
    K::Scope: 'static,
{
    Action::create(&serde_json::from_value::<K>(object).expect("the object is written for its type"))
}

/// Creates the CSIDriver, and with it the StorageClass, which is the default unless there is one. The driver marks that this
/// was done, so a class that an administrator has deleted stays away.
#[must_use]
pub fn install(has_driver: bool, classes: &[Arc<StorageClass>]) -> Vec<Action> {
    const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
    if has_driver {
        return Vec::new();
    }

    let is_default = !classes.iter().any(|class| crate::volume::is_default_class(class));
    let class = json!({
        "metadata": {"name": CLASS, "annotations": {IS_DEFAULT: is_default.to_string()}},
        "provisioner": LOCAL_DRIVER, "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer",
    });

    match classes.iter().any(|class| meta::name(&**class) == CLASS) {
        false => vec![create::<StorageClass>(class), Action::Wake { after: std::time::Duration::ZERO }],
        true => vec![create::<CSIDriver>(
            json!({"metadata": {"name": LOCAL_DRIVER}, "spec": {"attachRequired": false, "fsGroupPolicy": "File"}}),
        )],
    }
}

/// Gives a claim without a class, which a pod waits for, the class with the annotation `local.xebec.io/default-on-use`. Unlike a
/// default class, that leaves claims to volumes without a class, and to a default that is installed later.
pub fn class_on_use(
    claim: &PersistentVolumeClaim,
    classes: &[Arc<StorageClass>],
    volumes: impl FnOnce() -> Vec<Arc<PersistentVolume>>,
) -> Option<Action> {
    let class = classes.iter().find(|class| meta::annotation(&***class, DEFAULT_ON_USE) == Some("true"))?;
    let spec = claim.spec.as_ref()?;
    let has_class = spec.storage_class_name.is_some() || !crate::volume::class_of(claim).is_empty();
    if has_class || spec.volume_name.is_some() || classes.iter().any(|class| crate::volume::is_default_class(class)) {
        return None;
    }

    let may_fit = |volume: &Arc<PersistentVolume>| {
        volume.spec.as_ref().is_some_and(|spec| {
            spec.storage_class_name.as_deref().unwrap_or_default().is_empty()
                && spec.claim_ref.as_ref().is_none_or(|reserved| reserved.name == claim.metadata.name)
        })
    };
    let metadata = json!({"resourceVersion": claim.metadata.resource_version});
    let patch = json!({"metadata": metadata, "spec": {"storageClassName": meta::name(&**class)}});
    (!volumes().iter().any(may_fit)).then(|| Action::patch(claim, patch))
}

/// The name of a claim's volume.
#[must_use]
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    local_volume::provisioned_name(meta::uid(claim))
}

/// Whether the claim waits for this provisioner.
#[must_use]
pub fn is_waiting(claim: &PersistentVolumeClaim) -> bool {
    let is_unbound = claim.spec.as_ref().is_some_and(|spec| spec.volume_name.as_deref().unwrap_or_default().is_empty());
    is_unbound && !meta::is_deleting(claim) && meta::annotation(claim, PROVISIONER) == Some(LOCAL_DRIVER)
}

fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let reasons = [
        (
            spec.access_modes.iter().flatten().any(|mode| mode.ends_with("Many")),
            "a local volume is on one node; use ReadWriteOnce",
        ),
        (spec.volume_mode.as_deref() == Some("Block"), "local volumes are directories, not block devices"),
        (spec.data_source.is_some() || spec.data_source_ref.is_some(), "local volumes cannot be cloned or restored"),
        (spec.selector.is_some(), "a claim with a selector cannot be provisioned"),
        (
            spec.volume_attributes_class_name.as_ref().is_some_and(|name| !name.is_empty()),
            "local volumes have no attributes",
        ),
        (
            class.parameters.as_ref().is_some_and(|all| !all.is_empty()),
            "the StorageClass has parameters, and local volumes take none",
        ),
        (
            meta::annotation(claim, SELECTED_NODE).is_none(),
            "the StorageClass needs volumeBindingMode: WaitForFirstConsumer",
        ),
    ];
    reasons.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason)
}

/// The volume for a waiting claim that has none yet. `node` is the one that the scheduler has selected, if it exists.
#[must_use]
pub fn provision(claim: &PersistentVolumeClaim, class: &StorageClass, node: Option<&Node>) -> Vec<Action> {
    // Whoever creates a claim can write the annotation that names its provisioner.
    if class.provisioner != LOCAL_DRIVER {
        return Vec::new();
    }
    if let Some(reason) = unsupported(claim, class) {
        return vec![Action::warning(claim, "ProvisioningFailed", reason.to_owned())];
    }
    let (Some(spec), Some(node)) = (&claim.spec, node) else {
        // The scheduler then selects another.
        return vec![Action::patch(claim, json!({"metadata": {"annotations": {SELECTED_NODE: null}}}))];
    };

    let name = volume_name(claim);
    let policy = class.reclaim_policy.as_deref().unwrap_or("Delete");
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [meta::label(node, "kubernetes.io/hostname").unwrap_or(meta::name(node))]});
    let volume = json!({
        "metadata": {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": LOCAL_DRIVER}, "finalizers": [FINALIZER]},
        "spec": {
            "accessModes": spec.access_modes,
            "capacity": {"storage": spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()?.get("storage"))},
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": meta::namespace(claim), "name": meta::name(claim), "uid": meta::uid(claim)},
            "csi": {"driver": LOCAL_DRIVER, "volumeHandle": name, "volumeAttributes": {NODE_ATTRIBUTE: meta::name(node)}},
            "mountOptions": class.mount_options,
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": meta::name(class),
        },
    });

    let message = format!("Successfully provisioned volume {name}");
    vec![create::<PersistentVolume>(volume), Action::normal(claim, "ProvisioningSucceeded", message)]
}

/// Records the directory of a volume on which a pod has started without a record, as on a node of release 0.4. Such a node may be
/// reinstalled before it ever writes one. `users` are the pods of the volume's claim.
pub fn record_use(volume: &PersistentVolume, users: impl FnOnce() -> Vec<Arc<CachedPod>>) -> Option<Action> {
    let is_unrecorded = Directory::of(volume).is_none() && VolumePhase::of(volume) == Some(VolumePhase::Bound);
    if !is_unrecorded || !users().iter().any(|pod| has_started(pod)) {
        return None;
    }

    let annotations = json!({Directory::ANNOTATION: Directory::Created.as_str()});
    let metadata = json!({"resourceVersion": volume.metadata.resource_version, "annotations": annotations});
    Some(Action::patch(volume, json!({"metadata": metadata})))
}

/// Whether the pod's volumes were mounted. A failed pod may have been rejected before that.
#[must_use]
pub fn has_started(pod: &CachedPod) -> bool {
    matches!(pod.status.phase, Some(PodPhase::Running | PodPhase::Succeeded))
}

/// The node that has a volume of this provisioner.
#[must_use]
pub fn node_of(volume: &PersistentVolume) -> Option<&str> {
    local_volume::node(volume).filter(|_| meta::has_finalizer(volume, FINALIZER))
}

/// Does what the policy of a local volume says. `node` is the one that the volume names, if it exists.
#[must_use]
pub fn reclaim(volume: &PersistentVolume, node: Option<&Node>) -> Vec<Action> {
    if !local_volume::is_to_be_deleted(volume) {
        let is_done = meta::is_deleting(volume)
            && meta::has_finalizer(volume, FINALIZER)
            && VolumePhase::of(volume) != Some(VolumePhase::Bound);
        let withdrawal = node.and_then(|node| withdraw_order(volume, node));
        return withdrawal.into_iter().chain(is_done.then(|| remove_finalizer(volume))).collect();
    }

    let is_confirmed = Directory::of(volume) == Some(Directory::Deleted);
    if !is_confirmed && let Some(node) = node {
        let message = format!(
            "Waiting for the node {} to delete the data. If it does not, check that its agent runs, and is upgraded.",
            meta::name(node)
        );
        return vec![Action::normal(volume, "WaitingForNode", message)];
    }

    if !meta::is_deleting(volume) {
        // At this version: an administrator may just have changed the policy.
        let options = crate::action::DeleteOptions {
            resource_version: volume.metadata.resource_version.clone(),
            ..Default::default()
        };
        return vec![Action::Delete { target: crate::action::Target::of(volume), options }];
    }

    if !meta::has_finalizer(volume, FINALIZER) {
        return Vec::new();
    }

    let message = "The volume's node does not exist. Its data stays on that machine.";
    let warning = (!is_confirmed).then(|| Action::warning(volume, "VolumeFailedDelete", message.to_owned()));
    warning.into_iter().chain([remove_finalizer(volume)]).collect()
}

/// An earlier release's order outlives its volume, and a node of that release would erase the volume that has the handle now.
fn withdraw_order(volume: &PersistentVolume, node: &Node) -> Option<Action> {
    let order = format!("{DELETE_LOCAL_PREFIX}{}", local_volume::handle(volume)?);
    meta::annotation(node, &order)?;
    Some(Action::patch(node, json!({"metadata": {"annotations": {order: null}}})))
}

fn remove_finalizer(volume: &PersistentVolume) -> Action {
    let kept: Vec<_> =
        volume.metadata.finalizers.iter().flatten().filter(|finalizer| *finalizer != FINALIZER).collect();
    let release = json!({"metadata": {"resourceVersion": volume.metadata.resource_version, "finalizers": kept}});
    Action::patch(volume, release)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(actions: Vec<Action>) -> Vec<String> {
        actions
            .iter()
            .map(|action| action.to_string().split([' ', ':']).take(2).collect::<Vec<_>>().join(" "))
            .collect()
    }

    fn volume(policy: &str, phase: &str, record: Directory) -> PersistentVolume {
        let metadata = json!({"annotations": {Directory::ANNOTATION: record.as_str()}, "finalizers": [FINALIZER]});
        let csi = json!({"driver": LOCAL_DRIVER, "volumeHandle": "v"});
        let spec = json!({"csi": csi, "claimRef": {"uid": "claim"}, "persistentVolumeReclaimPolicy": policy});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})).unwrap()
    }

    fn terminating(mut volume: PersistentVolume) -> PersistentVolume {
        volume.metadata.deletion_timestamp = Some(meta::wire_time(jiff::Timestamp::UNIX_EPOCH));
        volume
    }

    fn on_node(volume: &PersistentVolume) -> Vec<String> {
        described(reclaim(volume, Some(&Node::default())))
    }

    #[test]
    fn a_volume_that_an_earlier_release_has_mounted_gets_its_record() {
        let recorded = volume("Delete", "Bound", Directory::Created);
        let mut unrecorded = recorded.clone();
        unrecorded.metadata.annotations = None;
        let pod = |phase: &str| vec![serde_json::from_value(json!({"status": {"phase": phase}})).unwrap()];

        assert!(record_use(&unrecorded, || pod("Running")).is_some());

        assert!(record_use(&unrecorded, || pod("Pending")).is_none());
        assert!(record_use(&recorded, || pod("Running")).is_none());
    }

    #[test]
    fn a_released_volume_stays_until_its_node_has_confirmed() {
        let released = |record| volume("Delete", "Released", record);

        assert_eq!(on_node(&released(Directory::Created)), ["event WaitingForNode"]);
        assert_eq!(on_node(&terminating(released(Directory::Created))), ["event WaitingForNode"]);

        assert_eq!(on_node(&released(Directory::Deleted)), ["delete persistentvolumes"]);
        assert_eq!(on_node(&terminating(released(Directory::Deleted))), ["patch persistentvolumes"]);

        let mut held_by_another = terminating(released(Directory::Deleted));
        held_by_another.metadata.finalizers = Some(vec!["example.com/hold".to_owned()]);
        assert!(on_node(&held_by_another).is_empty());
    }

    #[test]
    fn data_is_deleted_only_when_the_policy_says_so() {
        let retained = || volume("Retain", "Released", Directory::Deleted);

        assert!(on_node(&retained()).is_empty());
        assert!(on_node(&terminating(volume("Delete", "Bound", Directory::Deleted))).is_empty());
        assert_eq!(on_node(&terminating(retained())), ["patch persistentvolumes"]);
    }

    #[test]
    fn a_released_volume_of_a_deleted_node_goes_without_its_data() {
        let released = volume("Delete", "Released", Directory::Created);

        assert_eq!(described(reclaim(&released, None)), ["delete persistentvolumes"]);
        assert_eq!(
            described(reclaim(&terminating(released), None)),
            ["event VolumeFailedDelete", "patch persistentvolumes"]
        );
    }

    #[test]
    fn an_order_of_an_earlier_release_is_withdrawn_from_a_volume_that_exists_again() {
        let node = json!({"metadata": {"annotations": {format!("{DELETE_LOCAL_PREFIX}v"): ""}}});
        let bound = volume("Retain", "Bound", Directory::Created);

        assert_eq!(described(reclaim(&bound, Some(&serde_json::from_value(node).unwrap()))), ["patch nodes"]);
    }

    #[test]
    fn a_claim_that_cannot_be_met_gets_an_event() {
        let claim =
            json!({"metadata": {"annotations": {SELECTED_NODE: "n"}}, "spec": {"accessModes": ["ReadWriteMany"]}});
        let actions = provision(
            &serde_json::from_value(claim).unwrap(),
            &StorageClass { provisioner: LOCAL_DRIVER.to_owned(), ..StorageClass::default() },
            Some(&Node::default()),
        );
        assert_eq!(described(actions), ["event ProvisioningFailed"]);
    }

    #[test]
    fn a_class_of_another_provisioner_gets_no_volume() {
        use crate::testing::parse;
        let annotations = json!({ SELECTED_NODE: "n", PROVISIONER: LOCAL_DRIVER });
        let claim = parse(
            json!({ "metadata": { "annotations": annotations }, "spec": { "resources": { "requests": { "storage": "1Gi" } } } }),
        );
        let node = parse(json!({ "metadata": { "name": "n" } }));
        for (provisioner, is_served) in [(LOCAL_DRIVER, true), ("kubernetes.io/no-provisioner", false)] {
            let actions = provision(&claim, &parse(json!({ "provisioner": provisioner })), Some(&node));
            assert_eq!(actions.iter().any(|action| matches!(action, Action::Create { .. })), is_served);
        }
    }

    #[test]
    fn a_used_claim_gets_the_marked_class_unless_it_has_one_or_a_volume_may_fit() {
        let gets_class = |mark: &str, spec: Value, volumes: Value| {
            let class = serde_json::from_value(json!({"metadata": {"annotations": {DEFAULT_ON_USE: mark}}})).unwrap();
            let claim = serde_json::from_value(json!({"metadata": {"name": "c"}, "spec": spec})).unwrap();
            let volumes: Vec<PersistentVolume> = serde_json::from_value(volumes).unwrap();
            class_on_use(&claim, &[Arc::new(class)], || volumes.into_iter().map(Arc::new).collect()).is_some()
        };

        assert!(gets_class("true", json!({}), json!([{"spec": {"storageClassName": "other"}}])));
        assert!(!gets_class("true", json!({}), json!([{"spec": {}}])));
        assert!(!gets_class("true", json!({"storageClassName": ""}), json!([])));
        assert!(!gets_class("false", json!({}), json!([])));
    }
}
