//! What an agent finds when it tries its node's network, and publishes for `xebec status` (ADR 195).
//!
//! The report is an annotation of the Node. It changes only when a failure has lasted, or has ended, so a healthy node writes it once.
//! A node probes only its neighbors in the ring of pod ranges, and is probed by the same ones: the work does not grow with the
//! cluster, and a broken node has several witnesses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use ipnet::IpNet;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Holds a [`Report`] as JSON.
pub const ANNOTATION: &str = "xebec.io/self-check";
/// Time for which a failure must last. It is longer than an agent's restart, or a master's failover.
const LASTING_MIN: Duration = Duration::from_secs(25);
/// Peers on each side of a node in the ring.
const NEIGHBORS_PER_SIDE: usize = 2;
/// An error of `nft` may quote a whole transaction.
const ERROR_CHARS_MAX: usize = 200;

/// What can fail.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Part {
    ServiceRules,
    NetworkPolicies,
    Dns,
    /// The kernel's forwarding of pods' packets.
    Forwarding,
    /// What the node itself reaches, its pods do not.
    Firewall,
    /// The routes to the node's own pods, which the CNI plugin adds only once.
    PodRoutes,
    /// The path to the pod range of the node with this name.
    Peer(String),
    /// The same, only for packets of the pods' MTU.
    LargePackets(String),
    /// A connection to the API server at this endpoint of the Service `kubernetes`.
    ApiServer(IpAddr),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub part: Part,
    pub since: Timestamp,
    pub error: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// Whether silence towards its peers' probes means a fault. Without its DNS or its service proxy, a node does not respond to them.
    pub responds_to_probes: bool,
    pub failures: Vec<Failure>,
}

/// The failures of the latest round, each with its start by the monotonic clock.
#[derive(Default)]
pub struct Failures(BTreeMap<Part, (Duration, Failure)>);

impl Failures {
    /// Takes the errors of a round, and returns the failures that have lasted. Each keeps its first error, or the report would change
    /// in every round.
    pub fn update(&mut self, errors: Vec<(Part, String)>, elapsed: Duration, now: Timestamp) -> Vec<Failure> {
        let mut before = std::mem::take(&mut self.0);
        for (part, error) in errors {
            let error = error.chars().take(ERROR_CHARS_MAX).collect();
            let known = before.remove(&part).unwrap_or((elapsed, Failure { part: part.clone(), since: now, error }));
            self.0.entry(part).or_insert(known);
        }

        let lasting = self.0.values().filter(|(start, _)| elapsed.saturating_sub(*start) >= LASTING_MIN);
        lasting.map(|(_, failure)| failure.clone()).collect()
    }
}

/// Of the pods' `links`, those that have no route in `table`, which is the text of `/proc/net/route`.
pub fn links_without_route(mut links: Vec<String>, table: &str) -> Vec<String> {
    let routed: BTreeSet<&str> = table.lines().filter_map(|route| route.split_whitespace().next()).collect();
    links.retain(|link| !routed.contains(link.as_str()));
    links
}

/// The nodes that the one with the range `own` probes, of `others` with their ranges.
pub fn neighbors(own: IpNet, others: &[(String, IpNet)]) -> Vec<(String, IpNet)> {
    let mut ring: Vec<_> = others.iter().filter(|(_, range)| range.addr().is_ipv4() == own.addr().is_ipv4()).collect();
    ring.sort_by_key(|(_, range)| (*range < own, *range));

    if ring.len() > 2 * NEIGHBORS_PER_SIDE {
        ring.drain(NEIGHBORS_PER_SIDE..ring.len() - NEIGHBORS_PER_SIDE);
    }
    ring.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_whose_route_was_deleted_is_found() {
        let table = "Iface\tDestination\tGateway\neth0\t00000000\t01004D0A\nveth1\t0200F40A\t00000000\n";

        assert_eq!(links_without_route(vec!["veth1".into(), "veth12".into()], table), ["veth12"]);
    }

    fn range(node: u8) -> IpNet {
        format!("10.244.{node}.0/24").parse().unwrap()
    }

    fn probed_by(own: u8, count: u8) -> Vec<String> {
        let others: Vec<_> =
            (0..count).filter(|node| *node != own).map(|node| (node.to_string(), range(node))).collect();
        neighbors(range(own), &others).into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn a_node_probes_at_most_four_peers_and_they_probe_it() {
        assert_eq!(probed_by(0, 200), ["1", "2", "198", "199"]);
        assert_eq!(probed_by(1, 2), ["0"]);
        assert!(probed_by(0, 1).is_empty());

        for peer in probed_by(7, 9) {
            assert!(probed_by(peer.parse().unwrap(), 9).contains(&"7".to_owned()), "{peer}");
        }
    }

    #[test]
    fn a_failure_is_reported_once_it_has_lasted_and_unchanged_until_it_ends() {
        let mut failures = Failures::default();
        let mut round = |second: u32, error: Option<&str>| {
            let errors = error.map(|error| (Part::Dns, error.to_owned())).into_iter().collect();
            failures.update(errors, Duration::from_secs(second.into()), Timestamp::from_second(second.into()).unwrap())
        };

        assert_eq!(round(0, Some("brief")), []);
        assert_eq!(round(10, None), []);
        assert_eq!(round(20, Some("first")), []);
        assert_eq!(round(40, Some("second")), []);

        let since = Timestamp::from_second(20).unwrap();
        assert_eq!(round(50, Some("third")), [Failure { part: Part::Dns, since, error: "first".into() }]);
        assert_eq!(round(60, None), []);
    }
}
