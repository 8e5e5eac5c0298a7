//! The limits of local storage, which no kernel enforces: a pod that exceeds one is evicted.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, Volume};

use crate::{pod, resources};

const RESOURCE: &str = "ephemeral-storage";

fn size_limit(volume: &Volume) -> Option<i64> {
    volume.empty_dir.as_ref()?.size_limit.as_ref().map(resources::whole_value).filter(|limit| *limit > 0)
}

/// Whether the pod has any limit of local storage.
pub fn exist(pod: &Pod) -> bool {
    let spec = pod::spec(pod);
    spec.volumes.iter().flatten().any(|volume| size_limit(volume).is_some())
        || pod::long_running_containers(pod).any(|each| resources::own_limit(&each.resources, RESOURCE).is_some())
}

/// The eviction message for a pod over a limit, from the bytes in each `emptyDir`, and in each container's logs and
/// writable layer.
pub fn exceeded(pod: &Pod, volumes: &BTreeMap<String, i64>, containers: &BTreeMap<String, i64>) -> Option<String> {
    let mut total: i64 = containers.values().sum();
    for volume in pod::spec(pod).volumes.iter().flatten() {
        let (Some(source), Some(used)) = (&volume.empty_dir, volumes.get(&volume.name)) else { continue };
        if let Some(limit) = size_limit(volume).filter(|limit| used > limit) {
            return Some(format!(
                "Usage of EmptyDir volume {:?} exceeds the limit {:?}.",
                volume.name,
                resources::binary_quantity(limit).0
            ));
        }
        total += if source.medium.as_deref().unwrap_or_default().is_empty() { *used } else { 0 };
    }

    for container in pod::long_running_containers(pod) {
        let limit = resources::own_limit(&container.resources, RESOURCE);
        let used = containers.get(&container.name).copied().unwrap_or(0);
        if let Some(limit) = limit.filter(|limit| used > resources::whole_value(limit)) {
            return Some(format!(
                "Container {} exceeded its local ephemeral storage limit {:?}.",
                container.name, limit.0
            ));
        }
    }

    let limit = resources::pod_limits(pod).get(RESOURCE).copied().filter(|limit| (1..total).contains(limit))?;
    Some(format!(
        "Pod ephemeral local storage usage exceeds the total limit of containers {}.",
        resources::binary_quantity(limit).0
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_sidecar_is_held_to_its_own_limit_of_local_storage() {
        let limited = |amount: &str| json!({"limits": {"ephemeral-storage": amount}});
        let spec = json!({"initContainers": [{"name": "side", "restartPolicy": "Always", "resources": limited("1Ki")}],
            "containers": [{"name": "main", "resources": limited("1Gi")}]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let verdict = |bytes: i64| exceeded(&pod, &BTreeMap::new(), &BTreeMap::from([("side".to_owned(), bytes)]));

        assert_eq!(verdict(1024), None);
        assert!(verdict(1025).unwrap().starts_with("Container side exceeded"));
    }
}
