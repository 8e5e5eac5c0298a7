//! The condition `Unused` of a bound PersistentVolumeClaim, whose `lastTransitionTime` says since when no pod has needed the
//! volume (upstream `pkg/controller/volume/pvcprotection`).
//!
//! Unlike for the claim's protection, a pod without a node counts, and one that has terminated, or is deleted and runs nothing,
//! does not. The caller checks the gate `PersistentVolumeClaimUnusedSinceTime`: the API server admits the condition in every release.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use xebec_api::typed::{
    enums::{ClaimPhase, ConditionStatus},
    volume::is_ephemeral_of,
};
use xebec_cached_pod::CachedPod;

use super::attach_detach::needs_volumes;
use crate::{Action, meta, protection};

pub(crate) const CONDITION: &str = "Unused";

/// Sets the condition if it is missing or wrong. `pods` are at least those of the namespace that name the claim.
#[must_use]
pub fn reconcile(claim: &PersistentVolumeClaim, pods: &[Arc<CachedPod>], now: Timestamp) -> Option<Action> {
    // The status of a pending claim is the binder's.
    if meta::is_deleting(claim) || ClaimPhase::of(claim) != Some(ClaimPhase::Bound) {
        return None;
    }

    let is_used = pods
        .iter()
        .any(|pod| needs_volumes(pod) && protection::mounts(pod, claim, is_ephemeral_of(claim, meta::uid(&**pod))));
    let (status, reason, message) = if is_used {
        (ConditionStatus::False, "PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        (ConditionStatus::True, "NoPodsUsingPVC", "No pods are currently referencing this PVC")
    };
    let mut conditions = claim.status.as_ref()?.conditions.iter().flatten();
    if conditions.any(|old| old.type_ == CONDITION && status.is(&old.status)) {
        return None;
    }

    let mut claim = claim.clone();
    let conditions = claim.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|old| old.type_ != CONDITION);
    conditions.push(PersistentVolumeClaimCondition {
        type_: CONDITION.to_owned(),
        status: status.to_string(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(meta::wire_time(now)),
        last_probe_time: None,
    });
    Some(Action::update_status(&claim))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{parse, written};

    fn pod(phase: &str) -> Arc<CachedPod> {
        let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }]);
        parse(json!({ "spec": { "volumes": volumes }, "status": { "phase": phase } }))
    }

    /// The claim that is written, if one is.
    fn step(claim: &Value, pods: &[Arc<CachedPod>]) -> Option<Value> {
        let action = reconcile(&parse::<PersistentVolumeClaim>(claim.clone()), pods, Timestamp::UNIX_EPOCH)?;
        Some(written(&[action]).clone())
    }

    #[test]
    fn a_bound_claim_is_unused_while_no_pod_that_can_still_run_names_it() {
        let claim = |phase: &str| json!({ "metadata": { "name": "c" }, "status": { "phase": phase } });
        assert_eq!(step(&claim("Pending"), &[]), None);

        let used = step(&claim("Bound"), &[pod("Pending")]).unwrap();
        assert_eq!(used["status"]["conditions"][0]["status"], "False");
        assert_eq!(step(&used, &[pod("Running")]), None);

        let unused = step(&used, &[pod("Succeeded")]).unwrap();
        assert_eq!(unused["status"]["conditions"][0]["status"], "True");
        assert_eq!(step(&unused, &[]), None);

        let mut deleted = pod("Pending");
        Arc::make_mut(&mut deleted).metadata.deletion_timestamp = Some(meta::wire_time(Timestamp::UNIX_EPOCH));
        assert_eq!(step(&unused, &[deleted]), None);
    }
}
