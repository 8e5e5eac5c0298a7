//! A pod's status as a strategic merge patch against the stored one. It removes what no longer holds, and names nothing that
//! belongs to another writer.

use k8s_openapi::api::core::v1::{PodCondition, PodStatus};
use serde_json::{Map, Value, json};
use xebec_api::typed::enums::{PodConditionType, PodPhase};

use crate::{
    restart_all,
    status::{RESIZE_IN_PROGRESS, RESIZE_PENDING},
    termination::DISRUPTION_REASON,
};

const OWN_CONDITIONS: [&str; 8] = [
    PodConditionType::PodReadyToStartContainers.as_str(),
    PodConditionType::Initialized.as_str(),
    PodConditionType::Ready.as_str(),
    PodConditionType::ContainersReady.as_str(),
    PodConditionType::PodScheduled.as_str(),
    RESIZE_PENDING,
    RESIZE_IN_PROGRESS,
    restart_all::CONDITION,
];
/// The fields that the scheduler and controllers write.
const FOREIGN_FIELDS: [&str; 3] = ["nominatedNodeName", "resourceClaimStatuses", "extendedResourceClaimStatus"];
/// Lists to which a patch would otherwise only add.
const MERGED_LISTS: [&str; 2] = ["podIPs", "hostIPs"];

/// Whether a condition is the kubelet's to write.
pub fn is_own(condition: &PodCondition) -> bool {
    OWN_CONDITIONS.contains(&condition.type_.as_str()) || condition.reason.as_deref() == Some(DISRUPTION_REASON)
}

/// The kubelet's `own` status, with what others have written: their conditions, the pod's claims, and a terminal phase.
pub fn with_foreign_parts(mut own: PodStatus, stored: &PodStatus) -> PodStatus {
    own.resource_claim_statuses.clone_from(&stored.resource_claim_statuses);
    own.extended_resource_claim_status.clone_from(&stored.extended_resource_claim_status);

    let conditions = own.conditions.get_or_insert_default();
    conditions.retain(is_own);
    let own_types: Vec<String> = conditions.iter().map(|condition| condition.type_.clone()).collect();
    conditions.extend(
        stored.conditions.iter().flatten().filter(|each| !is_own(each) && !own_types.contains(&each.type_)).cloned(),
    );

    if stored.phase.as_deref().and_then(PodPhase::parse).is_some_and(PodPhase::is_terminal) && own.phase != stored.phase
    {
        own = PodStatus {
            phase: stored.phase.clone(),
            reason: stored.reason.clone(),
            message: stored.message.clone(),
            ..own
        };
    }
    own
}

/// The patch from `stored` to `wanted`; `None` if they agree.
pub fn between(stored: &PodStatus, wanted: &PodStatus) -> Option<Value> {
    let wanted = with_foreign_parts(wanted.clone(), stored);
    let mut patch = changed_fields(&json!(stored), &json!(wanted));
    patch.retain(|field, _| field != "conditions" && !FOREIGN_FIELDS.contains(&field.as_str()));
    for field in MERGED_LISTS {
        if let Some(Value::Array(list)) = patch.get_mut(field) {
            list.push(json!({"$patch": "replace"}));
        }
    }

    let new = wanted.conditions.unwrap_or_default();
    let conditions = changed_conditions(stored.conditions.as_deref().unwrap_or_default(), &new);
    if !conditions.is_empty() {
        patch.insert("conditions".into(), conditions.into());
        patch
            .insert("$setElementOrder/conditions".into(), new.iter().map(|each| json!({"type": each.type_})).collect());
    }
    (!patch.is_empty()).then(|| patch.into())
}

/// The fields of `new` that differ, with null for those that only `old` has. A patch merges maps, so they are compared likewise.
fn changed_fields(old: &Value, new: &Value) -> Map<String, Value> {
    let fields = [old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
    let change = |field: &String| match (&old[field], &new[field]) {
        (old @ Value::Object(_), new @ Value::Object(_)) => Value::Object(changed_fields(old, new)),
        (_, new) => new.clone(),
    };
    fields.filter(|field| old[field] != new[field]).map(|field| (field.clone(), change(field))).collect()
}

fn changed_conditions(old: &[PodCondition], new: &[PodCondition]) -> Vec<Value> {
    let mut changes = Vec::new();
    for condition in new.iter().filter(|condition| is_own(condition) && !old.contains(condition)) {
        // Whole, since a controller may have changed it after `old` was read.
        let mut change = json!(condition);
        change["reason"] = json!(condition.reason);
        change["message"] = json!(condition.message);
        changes.push(change);
    }

    let removed =
        old.iter().filter(|condition| is_own(condition) && new.iter().all(|kept| kept.type_ != condition.type_));
    changes.extend(removed.map(|condition| json!({"type": condition.type_, "$patch": "delete"})));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch(stored: Value, wanted: Value) -> Option<Value> {
        between(&serde_json::from_value(stored).unwrap(), &serde_json::from_value(wanted).unwrap())
    }

    #[test]
    fn old_addresses_reasons_and_conditions_are_removed() {
        let stored = json!({"phase": "Running", "podIPs": [{"ip": "old"}], "conditions": [
            {"type": "Ready", "status": "False", "reason": "ContainersNotReady"}, {"type": RESIZE_PENDING, "status": "True"}]});
        let wanted =
            json!({"phase": "Running", "podIPs": [{"ip": "new"}], "conditions": [{"type": "Ready", "status": "True"}]});
        let expected = json!({
            "podIPs": [{"ip": "new"}, {"$patch": "replace"}],
            "conditions": [
                {"type": "Ready", "status": "True", "reason": null, "message": null},
                {"type": RESIZE_PENDING, "$patch": "delete"},
            ],
            "$setElementOrder/conditions": [{"type": "Ready"}],
        });
        assert_eq!(patch(stored, wanted), Some(expected));
    }

    #[test]
    fn what_others_wrote_stays() {
        let stored =
            json!({"phase": "Failed", "nominatedNodeName": "n", "conditions": [{"type": "gate", "status": "True"}]});
        assert_eq!(
            patch(stored, json!({"phase": "Running", "conditions": [{"type": "gate", "status": "False"}]})),
            None
        );
    }

    #[test]
    fn an_amount_that_the_pod_no_longer_has_is_removed() {
        let stored = json!({"resources": {"limits": {"cpu": "1", "memory": "1"}, "requests": {"cpu": "1"}}});
        let wanted = json!({"resources": {"limits": {"memory": "2"}, "requests": {"cpu": "1"}}});
        assert_eq!(patch(stored, wanted), Some(json!({"resources": {"limits": {"cpu": null, "memory": "2"}}})));
    }

    #[test]
    fn claims_that_are_recorded_later_reach_the_kubelets_own_status() {
        let claims = json!({"resourceClaimStatuses": [{"name": "a"}], "extendedResourceClaimStatus": {}});
        let merged = with_foreign_parts(PodStatus::default(), &serde_json::from_value(claims).unwrap());
        assert!(merged.resource_claim_statuses.is_some() && merged.extended_resource_claim_status.is_some());
    }
}
