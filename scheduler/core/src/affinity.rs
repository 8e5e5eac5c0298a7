//! Affinity and anti-affinity between pods (upstream `interpodaffinity`).

use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;
use std::sync::Arc;

use crate::node::NodeInfo;
use crate::pod::{PodInfo, Term};
use crate::profile::Profile;
use crate::reason::Reason;
use crate::snapshot::{PlacedTerms, Placement, Snapshot};
use crate::topology::{Domain, TopologyKey};

/// Required terms, resolved to the topology domains they mean.
pub(crate) struct Required {
    /// Per term of the pod: the domains where a pod is that it wants to be near.
    wanted: Vec<(TopologyKey, BTreeSet<Domain>)>,
    /// Domains with pods this pod must not be near.
    unwanted: BTreeSet<Domain>,
    unwanted_keys: BTreeSet<TopologyKey>,
    /// Domains with pods that do not want this one near.
    repelling: BTreeSet<Domain>,
    repelling_keys: BTreeSet<TopologyKey>,
    /// The pod satisfies its own affinity terms, and nothing else does anywhere: it may be the first of its kind.
    first_of_kind: bool,
}

impl Required {
    pub(crate) fn new(snapshot: &Snapshot, pod: &PodInfo) -> Self {
        let key = |term: &Arc<Term>| snapshot.topology.key(&term.topology_key);
        let domains = |term: &Arc<Term>| domains_of(snapshot, key(term), &matching(snapshot, from_ref(term)));
        // One and the same pod must match all affinity terms (upstream `podMatchesAllAffinityTerms`).
        let near = matching(snapshot, &pod.affinity);
        let wanted: Vec<_> =
            pod.affinity.iter().map(|term| (key(term), domains_of(snapshot, key(term), &near))).collect();
        let unwanted = pod.anti_affinity.iter().flat_map(domains).collect();

        // Anti-affinity is symmetric: the terms of pods that are already placed keep this one away too.
        let own_namespace = snapshot.namespace_labels(&pod.namespace);
        let mut repelling = BTreeSet::new();
        let mut repelling_keys = BTreeSet::new();
        for placed in snapshot.forbidden.values() {
            if placed.term.matches(&pod.namespace, &own_namespace, &pod.labels) {
                repelling.extend(domains_of(snapshot, key(&placed.term), &placed.placement));
                repelling_keys.insert(key(&placed.term));
            }
        }

        let itself = |term: &Arc<Term>| term.matches(&pod.namespace, &own_namespace, &pod.labels);
        let first_of_kind = wanted.iter().all(|(_, near)| near.is_empty()) && pod.affinity.iter().all(itself);
        let unwanted_keys = pod.anti_affinity.iter().map(key).collect();
        Self { wanted, unwanted, unwanted_keys, repelling, repelling_keys, first_of_kind }
    }

    pub(crate) fn refusal(&self, node: &NodeInfo) -> Option<Reason> {
        let domain = |key: &TopologyKey| node.domains.get(*key);
        let near = |(key, domains): &(TopologyKey, BTreeSet<Domain>)| {
            domain(key).is_some_and(|domain| domains.contains(&domain))
        };

        // Even the first of its kind needs the nodes to have the labels (upstream `satisfyPodAffinity`).
        let labelled = self.wanted.iter().all(|(key, _)| domain(key).is_some());
        if !labelled || !(self.wanted.iter().all(near) || self.first_of_kind) {
            return Some(Reason::Affinity);
        }

        let within = |keys: &BTreeSet<TopologyKey>, domains: &BTreeSet<Domain>| {
            keys.iter().filter_map(domain).any(|domain| domains.contains(&domain))
        };
        if within(&self.unwanted_keys, &self.unwanted) {
            return Some(Reason::AntiAffinity);
        }
        within(&self.repelling_keys, &self.repelling).then_some(Reason::ExistingAntiAffinity)
    }
}

/// How well each node suits the preferred terms of the pod and of those already placed; `None` if there are none.
pub(crate) fn preferences(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
    nodes: &[&Arc<NodeInfo>],
) -> Option<Vec<i64>> {
    let mut weights: BTreeMap<Domain, i64> = BTreeMap::new();
    let mut keys: BTreeSet<TopologyKey> = BTreeSet::new();
    let mut add = |key: &str, placement: &Placement, weight: i64| {
        let key = snapshot.topology.key(key);
        for (node, count) in placement {
            if let Some(domain) = snapshot.nodes.get(*node).domains.get(key) {
                *weights.entry(domain).or_insert(0) += weight * i64::from(*count);
                keys.insert(key);
            }
        }
    };

    for term in &pod.preferred {
        add(&term.topology_key, &matching(snapshot, from_ref(term)), term.weight);
    }

    let own_namespace = snapshot.namespace_labels(&pod.namespace);
    let mut towards_this = |terms: &PlacedTerms, factor: i64| {
        for placed in terms.values() {
            if placed.term.matches(&pod.namespace, &own_namespace, &pod.labels) {
                add(&placed.term.topology_key, &placed.placement, placed.term.weight * factor);
            }
        }
    };
    towards_this(&snapshot.preferred, 1);
    towards_this(&snapshot.required, profile.hard_affinity_weight);
    if weights.is_empty() {
        return None;
    }

    let score = |node: &&Arc<NodeInfo>| -> i64 {
        let domains = keys.iter().filter_map(|key| node.domains.get(*key));
        domains.filter_map(|domain| weights.get(&domain)).sum()
    };
    Some(nodes.iter().map(score).collect())
}

/// Where the pods are that match all of `terms`; nowhere for no terms. Visits label sets, not pods.
fn matching(snapshot: &Snapshot, terms: &[Arc<Term>]) -> Placement {
    let mut found = Placement::new();
    let Some(first) = terms.first() else { return found };
    let namespaces: Vec<_> = match first.listed_namespaces() {
        Some(names) => names.iter().filter_map(|name| snapshot.pod_groups.get_key_value(name.as_str())).collect(),
        None => snapshot.pod_groups.iter().collect(),
    };

    for (namespace, groups) in namespaces {
        let namespace_labels = snapshot.namespace_labels(namespace);
        for group in groups.select(&first.selector) {
            if terms.iter().all(|term| term.matches(namespace, &namespace_labels, &group.labels)) {
                for (node, count) in group.active.iter().chain(&group.terminating) {
                    *found.entry(*node).or_insert(0) += count;
                }
            }
        }
    }
    found
}

fn domains_of(snapshot: &Snapshot, key: TopologyKey, placement: &Placement) -> BTreeSet<Domain> {
    placement.keys().filter_map(|node| snapshot.nodes.get(*node).domains.get(key)).collect()
}
