//! The projection of a Node that the nodes' network services read (ADR 0110).

use std::net::IpAddr;

use k8s_openapi::{
    api::core::v1::{Node, NodeSpec, NodeStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

/// The request header that names a projection. An API server that does not know it sends whole objects.
pub const HEADER: &str = "x-xebec-projection";
/// The value of [`HEADER`] for this projection. One with more fields needs a new name.
pub const NAME: &str = "node-network.v1";

/// The labels that the service proxy and the announcer of load balancers read.
const LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "node.kubernetes.io/exclude-from-external-load-balancers"];

/// Removes all but the node's name, resourceVersion, age, pod ranges, IP addresses and two labels.
pub fn project(node: &mut Node) {
    let Node { metadata, spec, status } = std::mem::take(node);

    let mut labels = metadata.labels.unwrap_or_default();
    labels.retain(|key, _| LABELS.contains(&key.as_str()));
    node.metadata = ObjectMeta {
        name: metadata.name,
        resource_version: metadata.resource_version,
        // Of two nodes that claim one range, the older gets the route.
        creation_timestamp: metadata.creation_timestamp,
        labels: (!labels.is_empty()).then_some(labels),
        ..ObjectMeta::default()
    };

    let spec = spec.unwrap_or_default();
    node.spec = Some(NodeSpec { pod_cidr: spec.pod_cidr, pod_cidrs: spec.pod_cidrs, ..NodeSpec::default() });

    let mut addresses = status.and_then(|status| status.addresses).unwrap_or_default();
    addresses.retain(|entry| entry.address.parse::<IpAddr>().is_ok());
    node.status = Some(NodeStatus { addresses: (!addresses.is_empty()).then_some(addresses), ..NodeStatus::default() });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_the_network_reads_is_kept() {
        let address = json!({"type": "ExternalIP", "address": "192.0.2.1"});
        let kept = json!({
            "metadata": {"name": "n", "creationTimestamp": "2026-01-01T00:00:00Z",
                "labels": {"topology.kubernetes.io/zone": "a"}},
            "spec": {"podCIDR": "10.244.0.0/24", "podCIDRs": ["10.244.0.0/24", "fd00::/64"]},
            "status": {"addresses": [address]},
        });
        let mut whole = kept.clone();
        whole["metadata"]["labels"]["kubernetes.io/os"] = "linux".into();
        whole["spec"]["unschedulable"] = true.into();
        whole["status"] =
            json!({"addresses": [address, {"type": "Hostname", "address": "n"}], "capacity": {"cpu": "2"}});

        let mut node: Node = serde_json::from_value(whole).unwrap();
        project(&mut node);
        assert_eq!(node, serde_json::from_value::<Node>(kept).unwrap());
    }
}
