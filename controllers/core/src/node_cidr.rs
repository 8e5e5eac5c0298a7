//! Node IPAM: allocates `spec.podCIDRs` to every node without one, oldest node first.
//!
//! All nodes are reconciled together, and their specs are the only record of the allocation, so that a new leader needs
//! no other state. A node gets a range of every configured IP family or none, in one patch.
//!
//! - A range never overlaps another node's, or the Service range.
//! - A node is offered the same ranges until it is seen to have some, so the patches do not depend on each other.
//! - Ranges of deleted nodes are allocated last, because routes to them and pods in them may remain.
//! - An oversized range does not count as taken, so that a node that set its own cannot exhaust the cluster's.

use std::{collections::BTreeMap, sync::Arc};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use xebec_api::typed::pod_cidr;

use crate::{action::Action, meta};

/// Ranges of deleted nodes that are remembered.
const RELEASED_MAX: usize = 1024;

/// The ranges of deleted nodes, oldest first. They are given out last, because routes to them and pods in them may remain.
#[derive(Clone, Debug, Default)]
pub struct Released(Vec<IpNet>);

impl Released {
    /// Records the ranges of a node that was deleted.
    pub fn add(&mut self, node: &Node) {
        for range in pod_cidr::claimed(node) {
            self.0.retain(|known| *known != range);
            self.0.push(range);
            if self.0.len() > RELEASED_MAX {
                self.0.remove(0);
            }
        }
    }

    /// The subnets of `all`, in the order in which they are given out.
    fn candidates(&self, all: IpNet, mask: u8) -> Option<impl Iterator<Item = IpNet>> {
        let unused = all.subnets(mask).ok()?.filter(move |range| !self.0.contains(range));
        let used = self.0.iter().copied().filter(move |range| all.contains(range) && range.prefix_len() == mask);
        Some(unused.chain(used))
    }
}

/// The ranges of the last reconcile's patches, by node name. One that seems to have failed may still be applied.
#[derive(Clone, Debug, Default)]
pub struct Offered(BTreeMap<String, Vec<IpNet>>);

impl Offered {
    /// What the result of [`reconcile`] offers.
    #[must_use]
    pub fn by(actions: &[Action]) -> Self {
        let offer = |action: &Action| {
            let Action::Patch { target, body, .. } = action else { return None };
            Some((target.name.clone(), serde_json::from_value(body["spec"]["podCIDRs"].clone()).ok()?))
        };
        Self(actions.iter().filter_map(offer).collect())
    }

    /// This node's offer, unless another node has given itself a part of it.
    fn open_to(&self, node: &Node, claimed: &[IpNet]) -> Option<&Vec<IpNet>> {
        self.0.get(meta::name(node)).filter(|ranges| !ranges.iter().any(|range| overlaps(range, claimed)))
    }
}

/// What is seen of all nodes. The nodes themselves are the state of the allocation, so that a new leader knows it.
#[derive(Debug)]
pub struct Observed {
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// The range of all pods.
    pub cluster: IpNet,
    /// A range never handed out, since Services use it.
    pub services: Option<IpNet>,
    /// Prefix length of a node's range.
    pub mask: u8,
    /// The range of all pods in the other family, and a node's prefix length in it.
    pub secondary: Option<(IpNet, u8)>,
    /// Ranges that are given out only when no other is free.
    pub released: Released,
    /// Ranges that are kept for the nodes that they were offered to.
    pub offered: Offered,
}

/// Gives the lowest free range to every node without one, oldest node first.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let families = [(observed.cluster, observed.mask)].into_iter().chain(observed.secondary);
    // No node routes an oversized range, and one that a node gave itself must not use up the cluster's.
    let counts = |range: &IpNet| {
        families.clone().any(|(all, mask)| all.contains(range) && !pod_cidr::is_oversized(*range, mask))
    };
    let mut taken: Vec<IpNet> = observed.nodes.iter().flat_map(|node| pod_cidr::claimed(node)).filter(counts).collect();
    taken.extend(observed.services);
    let claimed = IpNet::aggregate(&taken);

    let mut without: Vec<_> = observed
        .nodes
        .iter()
        .filter(|node| !meta::is_deleting(&***node))
        .filter(|node| {
            let cidr = node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_ref());
            cidr.is_none_or(String::is_empty)
        })
        .collect();
    without.sort_by_key(|node| (meta::created(&***node), meta::name(&***node).to_owned()));

    taken.extend(without.iter().filter_map(|node| observed.offered.open_to(node, &claimed)).flatten());
    let taken = IpNet::aggregate(&taken);

    let Some(mut families) =
        families.map(|(all, mask)| observed.released.candidates(all, mask)).collect::<Option<Vec<_>>>()
    else {
        return Vec::new();
    };

    let mut actions = Vec::new();
    for node in without {
        let free = families.iter_mut().map(|ranges| ranges.find(|range| !overlaps(range, &taken)));
        let free: Option<Vec<IpNet>> = observed.offered.open_to(node, &claimed).cloned().or_else(|| free.collect());
        let Some(free) = free else {
            let message = format!("Node {} status is now: CIDRNotAvailable", meta::name(&**node));
            actions.push(Action::normal(&**node, "CIDRNotAvailable", message));
            continue;
        };

        // No precondition, as upstream: a joining Node changes often, and validation protects a range that is set.
        let body = json!({ "spec": { "podCIDR": free[0], "podCIDRs": free } });
        actions.push(Action::patch(&**node, body));
    }
    actions
}

/// `taken` is sorted and disjoint, so only the last of its ranges that begins before the end of `range` can reach into that.
fn overlaps(range: &IpNet, taken: &[IpNet]) -> bool {
    let before_its_end = &taken[..taken.partition_point(|used| used.network() <= range.broadcast())];
    before_its_end.last().is_some_and(|used| used.broadcast() >= range.network())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, cidr: Option<&str>) -> Arc<Node> {
        let body = json!({ "metadata": { "name": name }, "spec": { "podCIDR": cidr } });
        Arc::new(serde_json::from_value(body).unwrap())
    }

    fn ranges(nodes: Vec<Arc<Node>>, cluster: &str, services: Option<&str>) -> Vec<String> {
        let observed = Observed {
            nodes,
            cluster: cluster.parse().unwrap(),
            services: services.map(|s| s.parse().unwrap()),
            mask: 24,
            secondary: None,
            released: Released::default(),
            offered: Offered::default(),
        };
        let text = |action: Action| match action {
            Action::Patch { target, body, .. } => {
                format!("{} {}", target.name, body["spec"]["podCIDR"].as_str().unwrap())
            }
            other => other.to_string(),
        };
        reconcile(&observed).into_iter().map(text).collect()
    }

    #[test]
    fn gaps_are_filled_and_nothing_is_given_twice() {
        let nodes = vec![node("a", Some("10.1.1.0/24")), node("b", None), node("c", None)];
        assert_eq!(ranges(nodes, "10.1.0.0/16", None), ["b 10.1.0.0/24", "c 10.1.2.0/24"]);
    }

    #[test]
    fn service_addresses_and_exhaustion_are_respected() {
        let nodes = vec![node("b", None), node("c", None)];
        assert_eq!(
            ranges(nodes, "10.1.0.0/23", Some("10.1.0.0/25")),
            ["b 10.1.1.0/24", "event CIDRNotAvailable: Node c status is now: CIDRNotAvailable"]
        );
    }

    #[test]
    fn a_node_that_claims_everything_blocks_no_other() {
        for claimed in ["0.0.0.0/0", "10.1.0.0/16", "10.1.0.0/17"] {
            assert_eq!(ranges(vec![node("a", Some(claimed)), node("b", None)], "10.1.0.0/16", None), ["b 10.1.0.0/24"]);
        }
    }

    #[test]
    fn the_range_of_a_deleted_node_is_given_out_last() {
        for (deleted, expected) in
            [(vec![0], 1), (vec![1, 0], 1), (vec![0, 1], 0), (vec![0, 1, 0], 1), (vec![7, 0, 1], 0)]
        {
            let mut released = Released::default();
            for subnet in &deleted {
                released.add(&node("old", Some(&format!("10.1.{subnet}.0/24"))));
            }

            let observed = Observed {
                nodes: vec![node("new", None)],
                cluster: "10.1.0.0/23".parse().unwrap(),
                services: None,
                mask: 24,
                secondary: None,
                released: released.clone(),
                offered: Offered::default(),
            };
            let actions = reconcile(&observed);
            assert_eq!(
                crate::testing::written(&actions)["spec"]["podCIDR"],
                format!("10.1.{expected}.0/24"),
                "{deleted:?}"
            );
        }
    }

    #[test]
    fn every_node_without_a_range_gets_an_event() {
        let nodes = vec![node("a", Some("10.1.0.0/24")), node("b", None), node("c", None)];
        let expected =
            ["b", "c"].map(|name| format!("event CIDRNotAvailable: Node {name} status is now: CIDRNotAvailable"));
        assert_eq!(ranges(nodes, "10.1.0.0/24", None), expected);
    }

    #[test]
    fn an_offered_range_is_kept_until_its_node_is_gone_or_another_has_it() {
        let mut offered = Offered::default();
        let mut offers = |nodes| {
            let cluster = "10.1.0.0/16".parse().unwrap();
            let released = Released::default();
            let observed = Observed {
                nodes,
                cluster,
                services: None,
                mask: 24,
                secondary: None,
                released,
                offered: offered.clone(),
            };

            offered = Offered::by(&reconcile(&observed));
            Vec::from_iter(offered.0.iter().map(|(name, ranges)| format!("{name} {}", ranges[0])))
        };

        assert_eq!(offers(vec![node("b", None), node("c", None)]), ["b 10.1.0.0/24", "c 10.1.1.0/24"]);

        // The patch of c may have been applied, though the cache does not show it.
        let nodes = vec![node("c", None), node("d", None), node("e", None)];
        assert_eq!(offers(nodes), ["c 10.1.1.0/24", "d 10.1.0.0/24", "e 10.1.2.0/24"]);

        assert_eq!(offers(vec![node("a", Some("10.1.1.0/24")), node("c", None)]), ["c 10.1.0.0/24"]);
    }
}
