//! Whether a load balancer should send traffic to this node.

use k8s_openapi::api::{
    core::v1::Node,
    discovery::v1::{Endpoint, EndpointSlice},
};

/// The cluster autoscaler sets it before it drains a node.
const TO_BE_DELETED_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

/// A node that is about to go fails the proxy's `/healthz`, so that load balancers drain its connections first (KEP-3836).
pub fn is_eligible(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_none() && taints.all(|taint| taint.key != TO_BE_DELETED_TAINT)
}

/// Whether an agent that stops is likely to return. A node is cordoned before it is taken out of service.
pub fn stays_in_service(node: &Node) -> bool {
    is_eligible(node) && node.spec.as_ref().is_none_or(|spec| spec.unschedulable != Some(true))
}

/// Whether `node` may announce a Service with `externalTrafficPolicy: Local`. Terminating pods count only while no node has a
/// ready one, so that the address moves on while they still serve.
pub fn has_local_endpoint(node: &str, slices: &[&EndpointSlice]) -> bool {
    let endpoints = || slices.iter().flat_map(|slice| &slice.endpoints);
    let counts = if endpoints().any(is_ready) { is_ready } else { is_serving };
    endpoints().any(|endpoint| endpoint.node_name.as_deref() == Some(node) && counts(endpoint))
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|all| all.ready) != Some(false)
}

/// With `publishNotReadyAddresses`, an endpoint gets traffic although its condition `serving` is false.
pub(crate) fn is_serving(endpoint: &Endpoint) -> bool {
    is_ready(endpoint) || endpoint.conditions.as_ref().and_then(|all| all.serving) == Some(true)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_node_that_is_about_to_be_deleted_is_not_eligible() {
        let nodes = [
            json!({"spec": {"taints": [{"key": "other"}]}}),
            json!({"spec": {"taints": [{"key": TO_BE_DELETED_TAINT}]}}),
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        ];
        assert_eq!(nodes.map(|node| is_eligible(&from_value(node).unwrap())), [true, false, false]);
    }

    #[test]
    fn a_terminating_pod_keeps_the_address_until_another_is_ready() {
        let slice = |node: &str, ready: bool| -> EndpointSlice {
            from_value(json!({"endpoints": [{"nodeName": node, "conditions": {"ready": ready, "serving": true}}]}))
                .unwrap()
        };
        let terminating = slice("a", false);
        let ready = slice("b", true);

        assert_eq!(["a", "b"].map(|node| has_local_endpoint(node, &[&terminating])), [true, false]);
        assert_eq!(["a", "b"].map(|node| has_local_endpoint(node, &[&terminating, &ready])), [false, true]);
    }
}
