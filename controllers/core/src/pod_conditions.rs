//! Patches of a pod's conditions.
//!
//! A cached condition lacks fields, so the list cannot be written back. These patches name every condition by its type, which
//! keeps their order, and have only the fields that change. The runtime sends them as strategic merge patches.

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_api::typed::enums::{ConditionStatus, PodConditionType};
use xebec_cached_pod::CachedPod;

use crate::meta;

/// The list that merges `fields` into one condition, which is added if the pod lacks it. A `null` removes its field.
pub(crate) fn with_fields(pod: &CachedPod, type_: PodConditionType, mut fields: Value) -> Vec<Value> {
    fields["type"] = json!(type_.as_str());

    let mut conditions: Vec<Value> = pod.status.conditions.iter().map(|old| json!({ "type": old.type_ })).collect();
    match pod.status.conditions.iter().position(|old| type_.is(&old.type_)) {
        Some(position) => conditions[position] = fields,
        None => conditions.push(fields),
    }
    conditions
}

/// The list that sets `DisruptionTarget`.
pub(crate) fn with_disruption(pod: &CachedPod, now: Timestamp, reason: &str, message: &str) -> Vec<Value> {
    let mut fields = json!({
        "status": ConditionStatus::True.as_str(),
        "reason": reason,
        "message": message,
        "observedGeneration": pod.metadata.generation,
        "lastProbeTime": null,
    });
    if pod.true_condition(PodConditionType::DisruptionTarget).is_none() {
        fields["lastTransitionTime"] = json!(meta::wire_time(now));
    }
    with_fields(pod, PodConditionType::DisruptionTarget, fields)
}
