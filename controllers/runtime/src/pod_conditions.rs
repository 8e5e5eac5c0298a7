//! Patches of a pod's conditions that keep the fields which our types lack.
//!
//! The cache has no JSON of pods to restore them from, so the API server merges the conditions by their type.

use serde_json::Value;
use xebec_controllers_core::Target;

/// The fields that controllers remove from a condition.
const CLEARED: [&str; 2] = ["reason", "message"];

/// The strategic merge patch for a merge patch that sets a pod's conditions; `None` for any other. It removes no condition.
pub(crate) fn strategic_patch(target: &Target, patch: &Value) -> Option<Value> {
    if !target.resource.group.is_empty() || target.resource.plural != "pods" {
        return None;
    }

    let mut patch = patch.clone();
    for condition in patch.pointer_mut("/status/conditions")?.as_array_mut()? {
        for field in CLEARED {
            condition.as_object_mut()?.entry(field).or_insert(Value::Null);
        }
    }
    Some(patch)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{Node, Pod};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_pods_conditions_are_merged_and_absent_texts_are_cleared() {
        let given = json!({ "status": { "conditions": [{ "type": "Ready", "reason": "R" }] } });
        let merged = json!({ "status": { "conditions": [{ "type": "Ready", "reason": "R", "message": null }] } });
        for (target, patch, expected) in [
            (Target::of(&Pod::default()), given.clone(), Some(merged)),
            (Target::of(&Pod::default()), json!({ "metadata": { "finalizers": [] } }), None),
            (Target::of(&Node::default()), given, None),
        ] {
            assert_eq!(strategic_patch(&target, &patch), expected);
        }
    }
}
