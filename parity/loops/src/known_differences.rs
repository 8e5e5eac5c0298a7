//! What a comparison allows. `docs/kubernetes-compatibility.md` or `docs/minor-differences.md` has the reason for each.

use serde_json::Value;
use xebec_api::meta;

use crate::{
    api::Write,
    driver::{Objects, is_deleting},
    snapshot::differences,
};

/// Upstream's controllers of these kinds miss some changes until the next one, or wait out a longer back-off.
const RESYNCED_KINDS: [&str; 6] =
    ["DaemonSet", "Namespace", "PodDisruptionBudget", "ReplicaSet", "Service", "StatefulSet"];

/// Parts of the names that only one side uses.
const KNOWN_NAMES: [&str; 5] = [
    "WaitForPodScheduled",
    "MissSchedule",
    "NotDeleted",
    "FailedUpdate of a StatefulSet",
    "namespace-controller writes a Endpoint",
];

/// The reason of the condition `PodScheduled` after a failed binding.
const SCHEDULER_ERROR: &str = "SchedulerError";

/// The objects whose events wake the stock controllers.
pub fn resynced(objects: &Objects) -> impl Iterator<Item = &Value> {
    // Upstream may compare a claim's `Unused` condition with a stale cache, and looks again only at an event of a pod.
    let pods = objects.of("Pod").filter(|pod| names_a_claim(pod));
    RESYNCED_KINDS.iter().flat_map(|kind| objects.of(kind)).chain(pods).map(|object| &**object)
}

fn names_a_claim(pod: &Value) -> bool {
    let mut volumes = meta::list_at(pod, &["spec", "volumes"]).iter();
    volumes.any(|volume| volume["persistentVolumeClaim"].is_object() || volume["ephemeral"].is_object())
}

pub fn is_known_name(name: &str) -> bool {
    KNOWN_NAMES.iter().any(|known| name.contains(known))
}

pub fn remove(objects: &Objects, object: &mut Value) {
    if meta::kind(object) == "Pod" {
        meta::remove(object, &["status", "conditions", "PodScheduled", "message"]);
    }

    // Upstream nominates a pod before the writes of its claims, and ends that whenever one is refused.
    if meta::str_at(object, &["status", "conditions", "PodScheduled", "reason"]) == SCHEDULER_ERROR {
        meta::remove(object, &["status", "nominatedNodeName"]);
    }

    // Pods are deleted side by side, and the message names whichever was refused first.
    let failure = ["status", "conditions", "ReplicaFailure", "message"];
    if meta::str_at(object, &failure).starts_with("unable to delete pods: ") {
        meta::set(object, &failure, "unable to delete pods".into());
    }

    // On a tainted node, any change of the Node makes our taint manager mark a pod again that was evicted meanwhile.
    let node = objects.get("Node", meta::str_at(object, &["spec", "nodeName"]));
    let is_tainted =
        |node: &Value| meta::list_at(node, &["spec", "taints"]).iter().any(|one| one["effect"] == "NoExecute");
    let reason = ["status", "conditions", "DisruptionTarget", "reason"];
    if meta::str_at(object, &reason) == "EvictionByEvictionAPI" && node.is_some_and(|node| is_tainted(node)) {
        meta::set(object, &reason, "DeletionByTaintManager".into());
        let message = "Taint manager: deleting due to NoExecute taint";
        meta::set(object, &["status", "conditions", "DisruptionTarget", "message"], message.into());
    }

    // These follow from the revisions that `is_left_out`.
    if meta::kind(object) == "StatefulSet" && is_deleting(object) {
        meta::remove(object, &["status", "currentRevision"]);
        meta::remove(object, &["status", "currentReplicas"]);
    }

    // Upstream divides by the number of pods.
    if let Some(Value::Array(metrics)) = meta::get_mut(object, &["status", "currentMetrics"])
        && objects.of("ReplicaSet").all(|set| set["status"]["replicas"] == 0)
    {
        for metric in metrics {
            meta::remove(metric, &["object", "current", "averageValue"]);
            meta::remove(metric, &["external", "current", "averageValue"]);
        }
    }

    if meta::annotations(object).is_some_and(serde_json::Map::is_empty) {
        meta::remove(object, &["metadata", "annotations"]);
    }
}

/// Upstream creates the revision of a terminating StatefulSet again each time that it is collected. It prunes no revision
/// of a DaemonSet while it waits for a pod that a terminating namespace has rejected.
pub fn is_left_out(objects: &Objects, object: &Value) -> bool {
    let owner = meta::controller_of(object).and_then(|owner| objects.owner(&owner));
    let is_stalled = |owner: &Value| {
        meta::kind(owner) == "DaemonSet" && objects.of("Namespace").any(|namespace| is_deleting(namespace))
    };
    meta::kind(object) == "ControllerRevision" && owner.is_some_and(|owner| is_deleting(owner) || is_stalled(owner))
}

/// Whether the stock side counts as quiet despite a write. Two messages never rest: a pending pod's counts the nodes of all
/// scenarios, and an autoscaler's names a random pod. Nor does the nomination of a pod whose claim is refused.
pub fn is_irrelevant(write: &Write) -> bool {
    match (write.writer.as_str(), &write.old, &write.new) {
        ("resync", ..) => true,
        (writer, Some(old), Some(new)) if writer == "scheduler" || (names_a_pod(old) && names_a_pod(new)) => {
            let is_message = |path: &str| path.ends_with(".message") || path == "metadata.resourceVersion";
            let is_retry = |path: &str| path == "status.nominatedNodeName" && has_scheduler_error(old);
            differences(old, new).iter().all(|changed| is_message(&changed.path) || is_retry(&changed.path))
        }
        _ => false,
    }
}

fn has_scheduler_error(pod: &Value) -> bool {
    meta::list_at(pod, &["status", "conditions"]).iter().any(|one| one["reason"] == SCHEDULER_ERROR)
}

fn names_a_pod(autoscaler: &Value) -> bool {
    let mut conditions = meta::list_at(autoscaler, &["status", "conditions"]).iter();
    conditions.any(|one| one["type"] == "ScalingActive" && meta::str_at(one, &["message"]).contains(" Pod "))
}
