//! Conversions between the released items' pods and their successors'.

use std::{collections::HashMap, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use live::{Action, Target};

pub(super) fn cached(pod: &Pod) -> Arc<CachedPod> {
    Arc::new(CachedPod::from(pod))
}

pub(super) fn cached_all<'p>(pods: impl IntoIterator<Item = &'p Arc<Pod>>) -> Vec<Arc<CachedPod>> {
    pods.into_iter().map(|pod| cached(pod)).collect()
}

/// Turns the successors' patches of conditions, which have only what changes, into merge patches with the whole list.
pub(super) fn with_whole_conditions<'p>(
    mut actions: Vec<Action>,
    pods: impl IntoIterator<Item = &'p Pod>,
) -> Vec<Action> {
    let pods: HashMap<Target, &Pod> = pods.into_iter().map(|pod| (Target::of(pod), pod)).collect();

    for action in &mut actions {
        if let Action::Patch { target, body, .. } = action
            && let Some(pod) = pods.get(target)
            && let Some(Value::Array(conditions)) = body.pointer_mut("/status/conditions")
        {
            // Both lists have the same order, and a new condition is the last.
            let mut stored = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
            for fields in conditions.iter_mut().filter_map(Value::as_object_mut) {
                if let Value::Object(old) = json!(stored.next()) {
                    for (name, value) in old {
                        fields.entry(name).or_insert(value);
                    }
                }
                fields.retain(|_, value| !value.is_null());
            }
        }
    }
    actions
}
