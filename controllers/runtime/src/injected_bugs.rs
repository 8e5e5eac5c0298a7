//! Bugs that the simulation must detect. They change a core's actions, since a pure core knows no failpoints.

use serde_json::json;
use xebec_api::{meta as json_meta, typed::enums::PodPhase};
use xebec_controllers_core::{Action, meta, pods, set_revision::REVISION_LABEL, statefulset};
use xebec_failpoints::control_loops::Bug;

pub(crate) fn delete_unready_pods(observed: &statefulset::Observed, actions: &mut Vec<Action>) {
    if !Bug::RolloutDeletesUnreadyPods.is_enabled() {
        return;
    }

    let update = observed.set.status.as_ref().and_then(|status| status.update_revision.as_deref());
    for pod in observed.pods.iter().filter(|pod| pod.status.phase == Some(PodPhase::Running) && pods::is_active(pod)) {
        if !pods::is_ready(pod) && meta::label(&**pod, REVISION_LABEL) != update {
            actions.push(Action::delete(&**pod));
        }
    }
}

/// The count is right unless the reconcile ends between the status and the pods' finalizers.
pub(crate) fn count_pods_before_release(actions: &mut [Action]) {
    if Bug::PodIsCountedBeforeRelease.is_enabled()
        && let Some(Action::Update { body, .. }) = actions.first_mut()
        && let Some(uids) = json_meta::remove(body, &["status", "uncountedTerminatedPods", "succeeded"])
    {
        let counted = body["status"]["succeeded"].as_u64().unwrap_or(0);
        body["status"]["succeeded"] = json!(counted + uids.as_array().map_or(0, Vec::len) as u64);
    }
}
