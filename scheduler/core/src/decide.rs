//! The decision.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::affinity::Required;
use crate::devices::PodClaims;
use crate::features;
use crate::filter::{named_nodes, refusals, rejects};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::{DECLARED_FEATURES, NODE_AFFINITY, POD_AFFINITY, Profile, TOPOLOGY_SPREAD};
use crate::reason::Reason;
use crate::score::scores;
use crate::snapshot::Snapshot;
use crate::spread::HardSpread;
use crate::volumes::PodVolumes;

/// The step from one filtered node to the next. A prime above any node count, so that every node is visited once.
const NODE_STRIDE: u64 = 2_654_435_761;

/// Where a pod goes, or why nowhere.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "internal")]
pub enum Decision {
    /// The pod fits, and is to be bound.
    Bind {
        /// The name of the chosen node.
        node: String,
    },
    /// The pod fits on no node at present.
    Unfit(Unfit),
}

/// Why no node fits; its `Display` is the message upstream writes into events and conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "internal")]
pub struct Unfit {
    /// How many nodes there are.
    pub nodes: usize,
    /// What was wrong, node by node.
    pub refused: BTreeMap<String, Vec<Reason>>,
}

impl Unfit {
    /// The reason that holds whichever the node, if there is one.
    pub(crate) fn reason_of_pod(&self) -> Option<&Reason> {
        self.refused.values().next()?.first().filter(|reason| reason.is_of_pod())
    }

    /// The error that ended the attempt, such as a device selector that fails.
    pub fn error(&self) -> Option<&Reason> {
        self.refused.values().flatten().find(|reason| reason.is_error())
    }

    /// The plugins that rejected nodes.
    pub fn plugins(&self) -> BTreeSet<&'static str> {
        self.refused.values().flatten().map(Reason::plugin).collect()
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        if let Some(error) = self.error() {
            return error.fmt(f);
        }

        match self.reason_of_pod() {
            Some(reason) => write!(f, "0/{} nodes are available: {reason}.", self.nodes),
            None => f.write_str(&summary(self.nodes, self.refused.values().flatten().map(ToString::to_string))),
        }
    }
}

/// Each reason with the number of nodes that gave it.
pub(crate) fn summary(nodes: usize, reasons: impl IntoIterator<Item = String>) -> String {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for reason in reasons {
        *counts.entry(reason).or_insert(0) += 1;
    }

    // Upstream sorts the finished texts, counts included (`FitError.Error`).
    let mut texts: Vec<String> = counts.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    texts.sort();
    format!("0/{nodes} nodes are available: {}.", texts.join(", "))
}

impl Profile {
    /// Decides where a [pending](Self::pending) pod goes. The same snapshot and pod always give the same decision.
    #[doc(hidden)]
    pub fn decide(&self, snapshot: &Snapshot, pod: &PodInfo) -> Decision {
        let filters = Filters::new(self, snapshot, pod);
        let first_choice = snapshot.nominated_node(&pod.uid).or_else(|| filters.pinned_node());
        if let Some(node) = first_choice.and_then(|name| snapshot.node(name))
            && filters.refusals(node).is_empty()
        {
            return Decision::Bind { node: node.name.to_string() };
        }

        let enough = self.feasible_nodes_max(snapshot.node_count());
        let mut fitting = Vec::with_capacity(enough);
        // Reasons are only needed if no node fits. Those that are cheap to find again are left out until then.
        let mut rejected = Vec::new();

        for node in search_order(snapshot, pod) {
            if filters.problem().is_none() && rejects(self, pod, node) {
                rejected.push((node, None));
                continue;
            }

            let refusals = filters.refusals(node);
            if !refusals.is_empty() {
                let is_error = refusals.iter().any(Reason::is_error);
                rejected.push((node, Some(refusals)));
                if is_error {
                    return Decision::Unfit(filters.unfit(rejected));
                }
                continue;
            }

            fitting.push(node);
            if fitting.len() == enough {
                break;
            }
        }

        match self.best(snapshot, pod, &fitting) {
            Some(node) => Decision::Bind { node: node.name.to_string() },
            None => Decision::Unfit(filters.unfit(rejected)),
        }
    }

    fn best<'a>(&self, snapshot: &Snapshot, pod: &PodInfo, fitting: &[&'a Arc<NodeInfo>]) -> Option<&'a Arc<NodeInfo>> {
        if fitting.len() < 2 {
            return fitting.first().copied();
        }

        let scores = scores(self, snapshot, pod, fitting);
        let highest = scores.iter().max()?;
        let rank = tie_break(&pod.uid);
        let tied = fitting.iter().zip(&scores).filter(|(_, score)| *score == highest);
        tied.map(|(node, _)| *node).max_by_key(|node| rank(&node.name))
    }
}

/// Every node once. Nodes are ordered by name, which often groups them by zone: a stride samples all zones.
fn search_order<'a>(snapshot: &'a Snapshot, pod: &PodInfo) -> impl Iterator<Item = &'a Arc<NodeInfo>> {
    let ids = snapshot.nodes.known();
    let count = ids.len() as u64;
    let start = tie_break(&pod.uid)("") >> 1;
    (0..count).map(move |step| snapshot.nodes.get(ids[((start + step * NODE_STRIDE) % count) as usize]))
}

/// The filters of one pod, with what they share between nodes computed once.
pub(crate) struct Filters<'a> {
    snapshot: &'a Snapshot,
    plain: Pass<'a>,
    claims: Option<Result<PodClaims<'a>, Reason>>,
    named_nodes: Option<BTreeSet<&'a str>>,
    features: Vec<&'static str>,
    /// By node, the nominated pods that this one yields to.
    nominees: BTreeMap<&'a str, Vec<&'a Arc<PodInfo>>>,
}

impl<'a> Filters<'a> {
    pub(crate) fn new(profile: &'a Profile, snapshot: &'a Snapshot, pod: &'a PodInfo) -> Self {
        let claims = profile.allocates_devices().then(|| PodClaims::new(snapshot, pod));
        Self { claims, ..Self::without_claims(profile, snapshot, pod) }
    }

    pub(crate) fn without_claims(profile: &'a Profile, snapshot: &'a Snapshot, pod: &'a PodInfo) -> Self {
        let checks_features = profile.filters.contains(DECLARED_FEATURES);
        Self {
            snapshot,
            claims: None,
            features: if checks_features { features::required(snapshot, &pod.spec) } else { Vec::new() },
            plain: Pass::new(profile, snapshot, pod),
            named_nodes: if profile.filters.contains(NODE_AFFINITY) { named_nodes(&pod.spec) } else { None },
            nominees: snapshot.nominees_ahead_of(pod),
        }
    }

    /// The reason that rejects the pod on every node.
    fn problem(&self) -> Option<&Reason> {
        self.plain.volumes.problem.as_ref().or_else(|| self.claims.as_ref()?.as_ref().err())
    }

    /// Completes the reasons that the search has left out.
    fn unfit(&self, rejected: Vec<(&Arc<NodeInfo>, Option<Vec<Reason>>)>) -> Unfit {
        let refused = rejected
            .into_iter()
            .map(|(node, reasons)| (node.name.to_string(), reasons.unwrap_or_else(|| self.refusals(node))));
        Unfit { nodes: self.snapshot.node_count(), refused: refused.collect() }
    }

    fn pinned_node(&self) -> Option<&'a str> {
        self.named_nodes.as_ref().filter(|names| names.len() == 1)?.first().copied()
    }

    /// The reasons of the first filter that rejects the node, in upstream's order.
    pub(crate) fn refusals(&self, node: &NodeInfo) -> Vec<Reason> {
        if let Some(problem) = self.problem() {
            return vec![problem.clone()];
        }
        if self.named_nodes.as_ref().is_some_and(|names| !names.contains(&*node.name)) {
            return vec![Reason::NotNamed];
        }

        // A node has to pass twice: a nominated pod takes room, but cannot be relied on to satisfy an affinity.
        let reasons = self.refusals_with_nominees(&node.name);
        let reasons = if reasons.is_empty() { self.plain.refusals(node) } else { reasons };
        if !reasons.is_empty() {
            return reasons;
        }
        self.device_refusal(node).or_else(|| self.feature_refusal(node)).into_iter().collect()
    }

    fn feature_refusal(&self, node: &NodeInfo) -> Option<Reason> {
        let is_declared = |feature: &&str| node.features.iter().any(|declared| declared == feature);
        (!self.features.iter().all(is_declared)).then_some(Reason::FeaturesMissing)
    }

    pub(crate) fn device_refusal(&self, node: &NodeInfo) -> Option<Reason> {
        self.claims.as_ref()?.as_ref().ok()?.refusal(node)
    }

    fn refusals_with_nominees(&self, name: &str) -> Vec<Reason> {
        let Some(nominees) = self.nominees.get(name) else { return Vec::new() };
        let mut reserved = self.snapshot.clone();
        for &nominee in nominees {
            reserved.place(nominee.clone(), name);
        }
        let Some(node) = reserved.node(name) else { return Vec::new() };

        // Such a node is usually full, which shows without counting the cluster's pods again.
        let Pass { profile, pod, .. } = self.plain;
        let reasons = refusals(profile, pod, node);
        if reasons.is_empty() { Pass::new(profile, &reserved, pod).refusals(node) } else { reasons }
    }
}

/// The filters against one snapshot.
struct Pass<'a> {
    profile: &'a Profile,
    pod: &'a PodInfo,
    volumes: PodVolumes,
    spread: Option<HardSpread>,
    affinity: Option<Required>,
}

impl<'a> Pass<'a> {
    fn new(profile: &'a Profile, snapshot: &Snapshot, pod: &'a PodInfo) -> Self {
        Self {
            profile,
            pod,
            volumes: PodVolumes::new(snapshot, pod),
            spread: profile.filters.contains(TOPOLOGY_SPREAD).then(|| HardSpread::new(profile, snapshot, pod)),
            affinity: profile.filters.contains(POD_AFFINITY).then(|| Required::new(snapshot, pod)),
        }
    }

    fn refusals(&self, node: &NodeInfo) -> Vec<Reason> {
        let refusals = refusals(self.profile, self.pod, node);
        if !refusals.is_empty() {
            return refusals;
        }

        let refusals = self.volumes.refusals(self.pod, node);
        if !refusals.is_empty() {
            return refusals;
        }

        let refusal = self.spread.as_ref().and_then(|spread| spread.refusal(node));
        refusal.or_else(|| self.affinity.as_ref()?.refusal(node)).into_iter().collect()
    }
}

/// Spreads ties over the nodes by a rule instead of chance: FNV-1a (64 bits) of pod uid and node name, mixed at the end
/// because neighbouring names differ in their last byte only.
fn tie_break(uid: &str) -> impl Fn(&str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    let of_pod = uid.bytes().chain([0]).fold(0xcbf2_9ce4_8422_2325_u64, step);
    move |node| {
        let hash = node.bytes().fold(of_pod, step);
        let mixed = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        mixed ^ (mixed >> 33)
    }
}
