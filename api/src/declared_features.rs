//! The features that a node lists in `status.declaredFeatures`, and the pods that need them (KEP-5328;
//! component-helpers `nodedeclaredfeatures`).
//!
//! The scheduler places a pod only on a node that declares what its spec needs (`scheduler/core/src/features.rs`).
//! Admission accepts a change of a bound pod only if its node declares what [`for_update`] returns, a list that is
//! sorted as in upstream's messages.
//!
//! Features whose fields no served release admits are left out.

use serde_json::Value;

use crate::meta;
use crate::pod_resources::amounts;
use crate::typed::enums::RestartPolicy;

/// The kubelet takes WebSocket requests for exec, attach and port forwarding. No pod needs it.
pub const EXTEND_WEBSOCKETS_TO_KUBELET: &str = "ExtendWebSocketsToKubelet";
/// The node resizes a pod's `spec.resources`.
pub const IN_PLACE_POD_LEVEL_RESOURCES_VERTICAL_SCALING: &str = "InPlacePodLevelResourcesVerticalScaling";
/// The node resizes init containers that are not sidecars.
pub const IN_PLACE_POD_VERTICAL_SCALING_INIT_CONTAINERS: &str = "InPlacePodVerticalScalingInitContainers";
/// The node carries out the restart action `RestartAllContainers`.
pub const RESTART_ALL_CONTAINERS_ON_CONTAINER_EXITS: &str = "RestartAllContainersOnContainerExits";
/// The node runs a pod with a user namespace in the host's network.
pub const USER_NAMESPACES_HOST_NETWORK_SUPPORT: &str = "UserNamespacesHostNetworkSupport";

/// What a pod's node must declare to follow a change of its spec.
pub fn for_update(old: &Value, new: &Value) -> Vec<&'static str> {
    let [before, after] = [old, new].map(|pod| meta::list_at(pod, &["spec", "initContainers"]));
    let is_sidecar = |container: &Value| RestartPolicy::Always.is(meta::str_at(container, &["restartPolicy"]));

    let mut needed = Vec::new();
    if is_resized(&old["spec"], &new["spec"]) {
        needed.push(IN_PLACE_POD_LEVEL_RESOURCES_VERTICAL_SCALING);
    }
    if before.iter().zip(after).any(|(old, new)| !is_sidecar(old) && is_resized(old, new)) {
        needed.push(IN_PLACE_POD_VERTICAL_SCALING_INIT_CONTAINERS);
    }
    needed
}

/// Whether the `resources` of a container or of a pod's spec differ in an amount, however it is spelled.
fn is_resized(old: &Value, new: &Value) -> bool {
    let of = |holder: &Value| ["requests", "limits"].map(|list| amounts(holder["resources"].get(list)));
    of(old) != of(new)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cpu(amount: &str) -> Value {
        json!({"requests": {"cpu": amount}})
    }

    #[test]
    fn only_a_resize_of_the_pod_or_of_a_plain_init_container_needs_a_feature() {
        let pod = |of_pod: &str, of_init: &str, of_others: &str| {
            let sidecar = json!({"restartPolicy": "Always", "resources": cpu(of_others)});
            json!({"spec": {"resources": cpu(of_pod), "containers": [{"resources": cpu(of_others)}],
                "initContainers": [{"resources": cpu(of_init)}, sidecar]}})
        };
        let needed = |new: Value| for_update(&pod("4", "1", "1"), &new);

        assert!(needed(pod("4000m", "1000m", "2")).is_empty());
        assert_eq!(needed(pod("5", "1", "1")), [IN_PLACE_POD_LEVEL_RESOURCES_VERTICAL_SCALING]);
        assert_eq!(needed(pod("4", "2", "1")), [IN_PLACE_POD_VERTICAL_SCALING_INIT_CONTAINERS]);
        assert!(needed(pod("5", "2", "1")).is_sorted());
    }
}
