//! Topology spread constraints, hard and soft, and the default spreading of pods that belong together
//! (`podtopologyspread` of upstream, defaults of KEP-1258).

use k8s_openapi::api::core::v1::TopologySpreadConstraint;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::filter::{node_affinity_accepts, taints_tolerated};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::reason::Reason;
use crate::selector::{Labels, Selector};
use crate::snapshot::Snapshot;
use crate::topology::{Domain, TopologyKey};

/// Label of a node's host name.
pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";
/// Label of a node's zone.
const ZONE: &str = "topology.kubernetes.io/zone";
/// Labels that differ between the pods of one workload, and so are not part of its selector.
const INDIVIDUAL_LABELS: [&str; 3] =
    ["statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index", "controller-revision-hash"];

struct Constraint {
    key_name: String,
    key: TopologyKey,
    max_skew: i64,
    min_domains: Option<usize>,
    selector: Selector,
    honor_affinity: bool,
    honor_taints: bool,
}

impl Constraint {
    fn new(snapshot: &Snapshot, constraint: &TopologySpreadConstraint, labels: &Labels) -> Self {
        let mut selector = Selector::from_labels(constraint.label_selector.as_ref());
        for key in constraint.match_label_keys.iter().flatten() {
            if let Some(value) = labels.get(key) {
                selector.require(key, value);
            }
        }
        Self {
            key_name: constraint.topology_key.clone(),
            key: snapshot.topology.key(&constraint.topology_key),
            max_skew: i64::from(constraint.max_skew),
            min_domains: constraint.min_domains.and_then(|domains| usize::try_from(domains).ok()),
            selector,
            honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
            honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
        }
    }

    /// The node's domain, if the node has all of `keys` and the policies let it count.
    fn counted_domain(&self, pod: &PodInfo, node: &NodeInfo, keys: &[TopologyKey]) -> Option<Domain> {
        let domain = node.domains.get(self.key)?;
        let counts = node.domains.has_all(keys)
            && (!self.honor_affinity || node_affinity_accepts(&pod.spec, node))
            && (!self.honor_taints || taints_tolerated(&pod.spec, node));
        counts.then_some(domain)
    }

    fn counts_on_all(&self, pod: &PodInfo) -> bool {
        let has_affinity = pod.spec.affinity.as_ref().is_some_and(|affinity| affinity.node_affinity.is_some());
        !(self.honor_taints || self.honor_affinity && (has_affinity || pod.spec.node_selector.is_some()))
    }

    /// The matching pods in each domain that has any, less those being deleted. Reads only the nodes of these pods.
    fn pods_by_domain(&self, snapshot: &Snapshot, pod: &PodInfo, keys: &[TopologyKey]) -> BTreeMap<Domain, i64> {
        let mut domains = BTreeMap::new();
        let Some(groups) = snapshot.pod_groups.get(pod.namespace.as_str()) else { return domains };
        // Unlike elsewhere, an empty selector counts no pods (upstream `countPodsMatchSelector`).
        if !self.selector.has_requirements() {
            return domains;
        }

        for (node, count) in groups.select(&self.selector).into_iter().flat_map(|group| &group.active) {
            if let Some(domain) = self.counted_domain(pod, snapshot.nodes.get(*node), keys) {
                *domains.entry(domain).or_insert(0) += i64::from(*count);
            }
        }
        domains
    }

    /// The number of domains that count, with or without pods.
    fn domain_count(&self, snapshot: &Snapshot, pod: &PodInfo, keys: &[TopologyKey]) -> usize {
        if self.counts_on_all(pod) && keys.iter().all(|key| *key == self.key) {
            return snapshot.topology.domain_count(&self.key_name);
        }
        snapshot.nodes().filter_map(|node| self.counted_domain(pod, node, keys)).collect::<BTreeSet<_>>().len()
    }
}

fn own_constraints(pod: &PodInfo) -> &[TopologySpreadConstraint] {
    pod.spec.topology_spread_constraints.as_deref().unwrap_or_default()
}

/// The pod's constraints of one kind; for a pod without any, the profile's defaults of that kind.
fn constraints(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, when: &str) -> Vec<Constraint> {
    let of_kind = |all: &[TopologySpreadConstraint]| -> Vec<Constraint> {
        all.iter()
            .filter(|each| each.when_unsatisfiable == when)
            .map(|each| Constraint::new(snapshot, each, &pod.labels))
            .collect()
    };
    if !own_constraints(pod).is_empty() {
        return of_kind(own_constraints(pod));
    }

    let mut defaults = of_kind(profile.default_spread.as_deref().unwrap_or(&system_defaults()));
    if !defaults.is_empty() {
        let Some(selector) = default_selector(snapshot, pod) else { return Vec::new() };
        for constraint in &mut defaults {
            constraint.selector = selector.clone();
        }
    }
    defaults
}

/// Hard constraints, with the pods per domain counted once for all nodes.
pub(crate) struct HardSpread {
    constraints: Vec<Counted>,
}

struct Counted {
    constraint: Constraint,
    domains: BTreeMap<Domain, i64>,
    fewest: i64,
    this_pod: i64,
}

impl HardSpread {
    pub(crate) fn new(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo) -> Self {
        let constraints = constraints(profile, snapshot, pod, "DoNotSchedule");
        let keys: Vec<_> = constraints.iter().map(|constraint| constraint.key).collect();
        let counted = constraints.into_iter().map(|constraint| count(snapshot, pod, &keys, constraint)).collect();
        Self { constraints: counted }
    }

    pub(crate) fn refusal(&self, node: &NodeInfo) -> Option<Reason> {
        self.constraints.iter().find_map(|counted| {
            let Some(domain) = node.domains.get(counted.constraint.key) else {
                return Some(Reason::SpreadLabelMissing);
            };
            let present = counted.domains.get(&domain).copied().unwrap_or(0);
            (present + counted.this_pod - counted.fewest > counted.constraint.max_skew).then_some(Reason::Spread)
        })
    }
}

fn count(snapshot: &Snapshot, pod: &PodInfo, keys: &[TopologyKey], constraint: Constraint) -> Counted {
    let domains = constraint.pods_by_domain(snapshot, pod, keys);
    let count = constraint.domain_count(snapshot, pod, keys);

    // Too few domains count as an empty one (KEP-3022).
    let has_empty = domains.len() < count || constraint.min_domains.is_some_and(|min| count < min);
    let fewest = if has_empty { 0 } else { domains.values().copied().min().unwrap_or(0) };
    let this_pod = i64::from(constraint.selector.matches(&pod.labels));
    Counted { constraint, domains, fewest, this_pod }
}

/// The raw cost of each node under the soft constraints (the more alike pods near, the higher); `None` for nodes that
/// lack a label the pod's own constraints name. `None` altogether if nothing is to be spread.
pub(crate) fn soft_costs(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
    nodes: &[&Arc<NodeInfo>],
) -> Option<Vec<Option<i64>>> {
    let constraints = constraints(profile, snapshot, pod, "ScheduleAnyway");
    // The system's defaults also count on nodes that lack one of their labels.
    let by_default = own_constraints(pod).is_empty() && profile.default_spread.is_none();
    if constraints.is_empty() {
        return None;
    }

    let keys: Vec<_> = if by_default { Vec::new() } else { constraints.iter().map(|each| each.key).collect() };
    let is_scored = |node: &NodeInfo| node.domains.has_all(&keys);
    let mut costs: Vec<Option<f64>> = nodes.iter().map(|node| is_scored(node).then_some(0.0)).collect();
    // A key that no node has, such as the zone in many clusters, adds to no cost.
    for constraint in constraints.iter().filter(|constraint| constraint.key != TopologyKey::default()) {
        let domains = constraint.pods_by_domain(snapshot, pod, &keys);
        let scored = nodes.iter().filter(|node| is_scored(node));
        let count = match constraint.key_name.as_str() {
            HOSTNAME => scored.count(),
            _ => scored.map(|node| node.domains.get(constraint.key)).collect::<BTreeSet<_>>().len(),
        };

        // The weight evens out constraints over many small and few large domains (upstream `topologyNormalizingWeight`).
        let weight = f64::from(u32::try_from(count).unwrap_or(u32::MAX).saturating_add(2)).ln();
        for (node, cost) in nodes.iter().zip(&mut costs) {
            if let (Some(cost), Some(domain)) = (cost.as_mut(), node.domains.get(constraint.key)) {
                *cost += to_f64(domains.get(&domain).copied().unwrap_or(0)) * weight + to_f64(constraint.max_skew - 1);
            }
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "costs are sums of pod counts")]
    Some(costs.into_iter().map(|cost| cost.map(|cost| cost.round() as i64)).collect())
}

#[expect(clippy::cast_precision_loss, reason = "pod counts are far below 2^52")]
fn to_f64(count: i64) -> f64 {
    count as f64
}

/// Upstream's default constraints: hosts with skew 3, zones with skew 5, both soft.
fn system_defaults() -> [TopologySpreadConstraint; 2] {
    [(HOSTNAME, 3), (ZONE, 5)].map(|(key, max_skew)| TopologySpreadConstraint {
        topology_key: key.to_owned(),
        max_skew,
        when_unsatisfiable: "ScheduleAnyway".to_owned(),
        ..TopologySpreadConstraint::default()
    })
}

/// The pods that default constraints spread together with `pod`: those of its Services and, if it is a replica,
/// those with its labels, less the labels that differ between siblings.
fn default_selector(snapshot: &Snapshot, pod: &PodInfo) -> Option<Selector> {
    let mut selector = Selector::default();
    let services = snapshot.services_of(pod);
    for (key, value) in services.iter().flat_map(|labels| labels.iter()) {
        selector.require(key, value);
    }

    if pod.is_replica {
        let shared = pod.labels.iter().filter(|(key, _)| !INDIVIDUAL_LABELS.contains(&key.as_str()));
        for (key, value) in shared {
            selector.require(key, value);
        }
    }
    (selector != Selector::default()).then_some(selector)
}
