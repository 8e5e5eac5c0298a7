//! The features that a pod needs its node to declare (upstream plugin `nodedeclaredfeatures`, KEP-5328).

use k8s_openapi::api::core::v1::PodSpec;
use xebec_api::declared_features::{RESTART_ALL_CONTAINERS_ON_CONTAINER_EXITS, USER_NAMESPACES_HOST_NETWORK_SUPPORT};

use crate::snapshot::Snapshot;

/// Empty while the gate is off: the API server then drops `status.declaredFeatures`, and every node seems to lack them.
pub(crate) fn required(snapshot: &Snapshot, spec: &PodSpec) -> Vec<&'static str> {
    let mut features = Vec::new();
    if !snapshot.gates.declared_features {
        return features;
    }

    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
    if rules.any(|rule| rule.action == "RestartAllContainers") {
        features.push(RESTART_ALL_CONTAINERS_ON_CONTAINER_EXITS);
    }
    if spec.host_network == Some(true) && spec.host_users == Some(false) {
        features.push(USER_NAMESPACES_HOST_NETWORK_SUPPORT);
    }
    features
}
