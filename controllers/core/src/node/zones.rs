//! Limits on taint-based eviction: zone states and a rate limiter for each zone, as upstream's node lifecycle controller.
//!
//! When many nodes fail together, the likely cause is the network or the control plane, and the pods are still running.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use super::is_ready;
use crate::meta;

/// Fewer unhealthy nodes than this never count as a partial disruption, as upstream.
const UNHEALTHY_NODES_MIN: u32 = 3;
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";
/// The labels of a region and of a zone. The deprecated ones take precedence, as upstream.
const ZONE_LABELS: [[&str; 2]; 2] = [
    ["failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"],
    ["failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"],
];

/// How fast unhealthy nodes get their `NoExecute` taint.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct EvictionLimits {
    /// Nodes per second in a healthy zone (`--node-eviction-rate`).
    pub rate: f64,
    /// Nodes per second in a large, partially disrupted zone (`--secondary-node-eviction-rate`).
    pub secondary_rate: f64,
    /// Number of nodes above which a zone is large (`--large-cluster-size-threshold`).
    pub large_zone_nodes: u32,
    /// Fraction of unhealthy nodes from which a zone is partially disrupted (`--unhealthy-zone-threshold`).
    pub unhealthy_fraction: f64,
}

impl Default for EvictionLimits {
    /// Upstream's defaults.
    fn default() -> Self {
        Self { rate: 0.1, secondary_rate: 0.01, large_zone_nodes: 50, unhealthy_fraction: 0.55 }
    }
}

/// A region and a zone; both are empty for nodes without topology labels.
type Zone = [String; 2];

fn zone(node: &Node) -> Zone {
    ZONE_LABELS.map(|keys| keys.iter().find_map(|key| meta::label(node, key)).unwrap_or_default().to_owned())
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    nodes: u32,
    unhealthy: u32,
}

/// The health of every zone.
#[derive(Clone, Debug, Default)]
pub struct ZoneStates {
    zones: BTreeMap<Zone, Counts>,
    any_ready: bool,
}

impl ZoneStates {
    /// Counts `nodes`, each with its last heartbeat.
    ///
    /// A node counts as unhealthy after half the grace period. Nodes that were cut off together therefore all count by
    /// the time the first of them is marked unreachable.
    #[must_use]
    pub fn new(nodes: &[(Arc<Node>, Timestamp)], grace: Duration, now: Timestamp) -> Self {
        let mut states = Self::default();
        for (node, heartbeat) in nodes.iter().filter(|(node, _)| meta::label(&**node, EXCLUDE_DISRUPTION).is_none()) {
            let is_ready = is_ready(node);
            let is_healthy = is_ready && now.duration_since(*heartbeat).unsigned_abs() < grace / 2;
            states.any_ready |= is_ready;
            let counts = states.zones.entry(zone(node)).or_default();
            counts.nodes += 1;
            counts.unhealthy += u32::from(!is_healthy);
        }
        states
    }

    /// Whether no node of the cluster is ready. Evictions that have begun are then cancelled.
    #[must_use]
    pub fn is_full_disruption(&self) -> bool {
        !self.zones.is_empty() && !self.any_ready
    }

    /// How many nodes per second may be tainted in the zone of `node`.
    #[must_use]
    pub fn eviction_rate(&self, node: &Node, limits: &EvictionLimits) -> f64 {
        if !self.zones.is_empty() && self.zones.values().all(|counts| counts.unhealthy == counts.nodes) {
            return 0.0;
        }

        let Counts { nodes, unhealthy } = self.zones.get(&zone(node)).copied().unwrap_or_default();
        let is_partial_disruption = (UNHEALTHY_NODES_MIN..nodes).contains(&unhealthy)
            && f64::from(unhealthy) / f64::from(nodes) >= limits.unhealthy_fraction;
        match (is_partial_disruption, nodes > limits.large_zone_nodes) {
            (false, _) => limits.rate,
            (true, true) => limits.secondary_rate,
            (true, false) => 0.0,
        }
    }
}

/// Spaces the `NoExecute` taints of each zone, during one leadership term.
#[derive(Debug, Default)]
pub struct EvictionLimiter {
    /// The node that was last allowed its taint in each zone, and when.
    last: BTreeMap<Zone, (String, Duration)>,
}

impl EvictionLimiter {
    /// Allows the taint of `node`, or returns how long it has to wait. `now` is the time since the term began.
    ///
    /// The term's start counts as a taint, because the previous leader may have added one just before. A node whose
    /// write failed may retry at once, and the next node's wait then counts from that retry.
    ///
    /// # Errors
    /// Returns the remaining wait, which is [`Duration::MAX`] at a rate of zero.
    pub fn acquire(&mut self, node: &Node, rate: f64, now: Duration) -> Result<(), Duration> {
        let Ok(interval) = Duration::try_from_secs_f64(rate.recip()) else { return Err(Duration::MAX) };
        let (holder, at) = self.last.entry(zone(node)).or_default();
        let wait = at.saturating_add(interval).saturating_sub(now);
        if holder != meta::name(node) && !wait.is_zero() {
            return Err(wait);
        }
        (*holder, *at) = (meta::name(node).to_owned(), now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::parse;

    fn node(name: &str, zone: &str, ready: &str) -> Arc<Node> {
        parse(json!({ "metadata": { "name": name, "labels": { "topology.kubernetes.io/zone": zone } },
            "status": { "conditions": [{ "type": "Ready", "status": ready }] } }))
    }

    /// The rate for the first of these ready nodes, each with its zone and the seconds since its last heartbeat.
    fn rate(nodes: &[(&str, i64)]) -> f64 {
        let now = Timestamp::UNIX_EPOCH;
        let nodes: Vec<_> =
            nodes.iter().map(|(zone, seconds)| (node("n", zone, "True"), meta::after_seconds(now, -seconds))).collect();
        ZoneStates::new(&nodes, Duration::from_secs(40), now).eviction_rate(&nodes[0].0, &EvictionLimits::default())
    }

    #[test]
    fn a_minority_of_nodes_or_a_whole_zone_is_evicted_at_the_normal_rate() {
        assert_eq!(rate(&[40, 40, 40, 1, 1, 1].map(|seconds| ("a", seconds))), 0.1);
        assert_eq!(rate(&[("a", 40), ("a", 40), ("a", 1)]), 0.1);
        assert_eq!(rate(&[("a", 40), ("a", 40), ("a", 40), ("b", 1)]), 0.1);
    }

    #[test]
    fn nodes_that_fail_together_are_not_evicted() {
        assert_eq!(rate(&[40, 38, 35, 33, 31, 30].map(|seconds| ("a", seconds))), 0.0);
        assert_eq!(rate(&[40, 38, 35, 33, 1, 1].map(|seconds| ("a", seconds))), 0.0);
        assert_eq!(rate(&[("a", 40), ("b", 31)]), 0.0);
    }

    #[test]
    fn a_large_disrupted_zone_is_evicted_at_the_secondary_rate() {
        let zone = |healthy| [vec![("a", 40); 30], vec![("a", 1); healthy]].concat();
        assert_eq!([20, 21, 25].map(|healthy| rate(&zone(healthy))), [0.0, 0.01, 0.1]);
    }

    #[test]
    fn a_full_disruption_needs_every_node_to_be_marked() {
        let is_full = |ready: &str| {
            let nodes = ["Unknown", ready].map(|ready| (node("n", "a", ready), Timestamp::UNIX_EPOCH));
            ZoneStates::new(&nodes, Duration::from_secs(40), Timestamp::UNIX_EPOCH).is_full_disruption()
        };
        assert_eq!([is_full("True"), is_full("False")], [false, true]);
    }

    #[test]
    fn each_zone_taints_one_node_in_an_interval() {
        let mut limiter = EvictionLimiter::default();
        let mut acquire = |name: &str, zone: &str, rate: f64, seconds: u64| {
            limiter.acquire(&node(name, zone, "Unknown"), rate, Duration::from_secs(seconds)).map_err(|d| d.as_secs())
        };
        assert_eq!(acquire("n1", "a", 0.1, 4), Err(6), "the previous leader may just have tainted one");
        assert_eq!(acquire("n1", "a", 0.1, 100), Ok(()));
        assert_eq!(acquire("n2", "a", 0.1, 101), Err(9), "idle time is not saved up");
        assert_eq!(acquire("n3", "b", 0.1, 101), Ok(()));
        assert_eq!(acquire("n1", "a", 0.1, 105), Ok(()), "a retry");
        assert_eq!(acquire("n2", "a", 0.1, 110), Err(5));
        assert_eq!(acquire("n2", "a", 0.1, 115), Ok(()));
        assert_eq!(acquire("n2", "a", 0.0, 999), Err(u64::MAX));
    }

    #[test]
    fn the_deprecated_zone_label_takes_precedence() {
        let labels = json!({ "failure-domain.beta.kubernetes.io/zone": "a", "topology.kubernetes.io/zone": "b" });
        assert_eq!(zone(&parse(json!({ "metadata": { "labels": labels } }))), ["", "a"]);
    }
}
