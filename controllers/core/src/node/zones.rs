//! Suspends taint-based eviction when many nodes fail together (upstream's zone states).
//!
//! The likely cause is then the network or the control plane, and the pods are still running.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use super::readiness;
use crate::meta;

/// Upstream's default for `--unhealthy-zone-threshold`.
const UNHEALTHY_ZONE_PERCENT: usize = 55;
/// Fewer unhealthy nodes than this never count as a partial disruption, as upstream.
const UNHEALTHY_NODES_MIN: usize = 3;
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";

/// Whether `node` may get a `NoExecute` taint: not if no node of the cluster is healthy, nor if most but not all nodes of
/// its zone are unhealthy. `nodes` has every node with its last heartbeat.
///
/// A node counts as unhealthy after half the grace period. Nodes that were cut off together therefore all count by the
/// time the first of them is marked unreachable.
#[must_use]
pub fn allows_eviction(node: &Node, nodes: &[(Arc<Node>, Timestamp)], grace: Duration, now: Timestamp) -> bool {
    let (mut any_healthy, mut counted, mut in_zone, mut unhealthy) = (false, 0, 0, 0);
    for (other, heartbeat) in nodes {
        if meta::label(&**other, EXCLUDE_DISRUPTION).is_some() {
            continue;
        }
        let healthy = readiness(other) == "True" && now.duration_since(*heartbeat).unsigned_abs() < grace / 2;
        any_healthy |= healthy;
        counted += 1;
        if zone(other) == zone(node) {
            in_zone += 1;
            unhealthy += usize::from(!healthy);
        }
    }
    let partial_disruption =
        unhealthy < in_zone && unhealthy >= UNHEALTHY_NODES_MIN && unhealthy * 100 >= in_zone * UNHEALTHY_ZONE_PERCENT;
    counted == 0 || (any_healthy && !partial_disruption)
}

fn zone(node: &Node) -> [Option<&str>; 2] {
    ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"].map(|key| meta::label(node, key))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The decision for the first of these ready nodes, each with its zone and the seconds since its last heartbeat.
    fn allows(nodes: &[(&str, i64)]) -> bool {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let node = |(zone, seconds): &(&str, i64)| {
            let node = json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": zone } },
                "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
            (Arc::new(serde_json::from_value(node).unwrap()), now - jiff::SignedDuration::from_secs(*seconds))
        };
        let nodes: Vec<(Arc<Node>, Timestamp)> = nodes.iter().map(node).collect();
        allows_eviction(&nodes[0].0, &nodes, Duration::from_secs(40), now)
    }

    #[test]
    fn a_minority_of_nodes_or_a_whole_zone_is_evicted() {
        assert!(allows(&[40, 40, 40, 1, 1, 1].map(|seconds| ("a", seconds))));
        assert!(allows(&[("a", 40), ("a", 40), ("a", 1)]));
        assert!(allows(&[("a", 40), ("a", 40), ("a", 40), ("b", 1)]));
    }

    #[test]
    fn nodes_that_fail_together_are_not_evicted() {
        assert!(!allows(&[40, 38, 35, 33, 31, 30].map(|seconds| ("a", seconds))));
        assert!(!allows(&[40, 38, 35, 33, 1, 1].map(|seconds| ("a", seconds))));
        assert!(!allows(&[("a", 40), ("b", 31)]));
    }
}
