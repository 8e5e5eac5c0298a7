//! The score plugins: which of the feasible nodes suits a pod best.

use std::sync::Arc;
use xebec_api::typed::{enums::TaintEffect, taint::is_tolerated};

use crate::affinity::preferences;
use crate::devices::PodClaims;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::{
    BALANCED_ALLOCATION, DYNAMIC_RESOURCES, IMAGE_LOCALITY, NODE_AFFINITY, POD_AFFINITY, Profile, RESOURCES_FIT,
    Strategy, TAINT_TOLERATION, TOPOLOGY_SPREAD, VOLUME_BINDING,
};
use crate::selector::term_accepts;
use crate::snapshot::Snapshot;
use crate::spread::soft_costs;
use crate::volumes::{Utilization, utilizations};

/// The best score of a plugin.
const MAX: i64 = 100;
/// Images smaller than this are as good as absent, in bytes (upstream `minThreshold`).
const IMAGE_BYTES_MIN: i64 = 23 * 1024 * 1024;
/// Images larger than this, per container or volume, count no more, in bytes (upstream `maxContainerThreshold`).
const IMAGE_BYTES_MAX: i64 = 1000 * 1024 * 1024;

/// The score of each node, in the order given.
pub(crate) fn scores(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, nodes: &[&Arc<NodeInfo>]) -> Vec<i64> {
    let mut total = vec![0; nodes.len()];
    let mut add = |plugin: &str, scores: &dyn Fn() -> Vec<i64>| {
        if let Some(weight) = profile.weights.get(plugin) {
            for (total, score) in total.iter_mut().zip(scores()) {
                *total += weight * score;
            }
        }
    };
    let each = |score: &dyn Fn(&NodeInfo) -> i64| -> Vec<i64> { nodes.iter().map(|node| score(node)).collect() };
    let claims = PodClaims::new(snapshot, pod).ok();

    add(RESOURCES_FIT, &|| each(&|node| allocation(profile, pod, claims.as_ref(), node)));
    add(BALANCED_ALLOCATION, &|| each(&|node| balanced(pod, node)));
    add(IMAGE_LOCALITY, &|| image_locality(snapshot, pod, nodes));
    add(TAINT_TOLERATION, &|| reversed(each(&|node| untolerated(pod, node))));
    add(NODE_AFFINITY, &|| proportional(each(&|node| preferred_node(profile, pod, node))));
    add(POD_AFFINITY, &|| preferences(profile, snapshot, pod, nodes).map(ranged).unwrap_or_default());
    add(TOPOLOGY_SPREAD, &|| soft_costs(profile, snapshot, pod, nodes).map(cheapest).unwrap_or_default());
    add(VOLUME_BINDING, &|| storage_capacity(profile, snapshot, pod, nodes));
    add(DYNAMIC_RESOURCES, &|| {
        claims.as_ref().map(|claims| proportional(claims.preferences(nodes))).unwrap_or_default()
    });
    total
}

/// `NodeResourcesFit`: the weighted mean of each resource's score at its utilization with the pod on the node.
fn allocation(profile: &Profile, pod: &PodInfo, claims: Option<&PodClaims<'_>>, node: &NodeInfo) -> i64 {
    let is_ratio = matches!(profile.strategy, Strategy::Ratio(_));
    let mut sum: i64 = 0;
    let mut weights: i64 = 0;
    for (name, weight) in &profile.scored_resources {
        let (used, wanted, allocatable) = match name.as_str() {
            "cpu" => (node.scored.0, pod.scored.0, node.allocatable.milli_cpu),
            "memory" => (node.scored.1, pod.scored.1, node.allocatable.memory),
            "ephemeral-storage" => {
                (node.used.ephemeral_storage, pod.requests.ephemeral_storage, node.allocatable.ephemeral_storage)
            }
            _ => {
                // An extended resource counts only for a pod that requests it.
                let Some(wanted) = pod.requests.scalar.get(name).filter(|wanted| **wanted > 0) else { continue };
                let (used, allocatable) = if node.lacks(name) {
                    claims.and_then(|claims| claims.utilization(name, node)).unwrap_or_default()
                } else {
                    (node.used.scalar.get(name).copied().unwrap_or(0), node.allocatable.scalar[name])
                };
                (used, *wanted, allocatable)
            }
        };
        if allocatable <= 0 {
            continue;
        }

        let requested = used.saturating_add(wanted).clamp(0, allocatable);
        let score = match &profile.strategy {
            Strategy::LeastAllocated => percent(allocatable - requested, allocatable),
            Strategy::MostAllocated => percent(requested, allocatable),
            Strategy::Ratio(shape) => interpolate(shape, percent(requested, allocatable)),
        };
        if score > 0 || !is_ratio {
            sum += weight * score;
            weights += weight;
        }
    }

    // Upstream's `RequestedToCapacityRatio` leaves out scores of 0 and rounds to the nearest; the others round down.
    let rounding = if is_ratio { weights / 2 } else { 0 };
    (sum + rounding).checked_div(weights).unwrap_or(0)
}

/// `VolumeBinding`: the rounded mean of each class's score at its utilization. Empty if the pod has no open claim.
fn storage_capacity(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, nodes: &[&Arc<NodeInfo>]) -> Vec<i64> {
    if !snapshot.gates.capacity_scoring {
        return Vec::new();
    }

    let of_class = |class: &Utilization| {
        let is_full = class.capacity_bytes <= 0 || class.requested_bytes > class.capacity_bytes;
        let utilization = if is_full { MAX } else { percent(class.requested_bytes, class.capacity_bytes) };
        interpolate(&profile.storage_shape, utilization)
    };
    let of_node = |classes: Vec<Utilization>| {
        let count = classes.len() as i64;
        let sum: i64 = classes.iter().map(of_class).sum();
        (sum + count / 2).checked_div(count).unwrap_or(0)
    };
    utilizations(snapshot, pod, nodes).into_iter().map(of_node).collect()
}

/// The value at `x` of the line through `points`, which is flat before the first and after the last.
fn interpolate(points: &[(i64, i64)], x: i64) -> i64 {
    let (before, after) = points.split_at(points.partition_point(|(at, _)| *at < x));
    match (before.last(), after.first()) {
        (Some((x0, y0)), Some((x1, y1))) => y0 + (y1 - y0) * (x - x0) / (x1 - x0),
        (Some((_, y)), None) | (None, Some((_, y))) => *y,
        (None, None) => 0,
    }
}

/// How much closer the pod brings the node's fractions of CPU and memory in use: from 50 to 100, and 75 for no change. With two
/// fractions the standard deviation is half their distance (upstream `balancedResourceScorer`, which takes real requests here).
fn balanced(pod: &PodInfo, node: &NodeInfo) -> i64 {
    // A pod without requests changes no balance, so all such pods would prefer the same node.
    if pod.requests.milli_cpu == 0 && pod.requests.memory == 0 {
        return 0;
    }

    let balance_with = |milli_cpu: i64, memory: i64| {
        if node.allocatable.milli_cpu <= 0 || node.allocatable.memory <= 0 {
            return MAX;
        }
        let cpu = fraction(node.used.milli_cpu.saturating_add(milli_cpu), node.allocatable.milli_cpu);
        let memory = fraction(node.used.memory.saturating_add(memory), node.allocatable.memory);
        score_of(1.0 - (cpu - memory).abs() / 2.0)
    };

    let improvement = balance_with(pod.requests.milli_cpu, pod.requests.memory) - balance_with(0, 0);
    MAX / 2 + (MAX / 2 + improvement) / 2
}

/// From 0 to 1. In floating point where upstream is, because one point of rounding decides between similar nodes.
fn fraction(part: i64, whole: i64) -> f64 {
    (part as f64 / whole as f64).clamp(0.0, 1.0)
}

fn score_of(fraction: f64) -> i64 {
    (fraction * MAX as f64) as i64
}

fn percent(part: i64, whole: i64) -> i64 {
    // A division of 128 bits is a library call, and this runs four times for each node.
    let wide = || i64::try_from(i128::from(part) * i128::from(MAX) / i128::from(whole)).unwrap_or(MAX);
    part.checked_mul(MAX).and_then(|scaled| scaled.checked_div(whole)).unwrap_or_else(wide)
}

/// The size of the pod's images on each node. Each counts by the fraction of nodes that have it, so that the first node
/// to pull an image does not attract all of its pods.
fn image_locality(snapshot: &Snapshot, pod: &PodInfo, nodes: &[&Arc<NodeInfo>]) -> Vec<i64> {
    let mut totals = vec![0_i64; nodes.len()];

    for image in images(pod).flatten() {
        // A name without tag or digest means `latest`.
        let tagged = image.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
        let normalized = if tagged { image } else { &format!("{image}:latest") };
        let Some(sizes) = snapshot.images.get(normalized) else { continue };

        for (node, total) in nodes.iter().zip(&mut totals) {
            if let Some(bytes) = sizes.get(&node.id) {
                *total = total.saturating_add(bytes.saturating_mul(sizes.len() as i64) / snapshot.node_count() as i64);
            }
        }
    }

    let count = i64::try_from(images(pod).count()).unwrap_or(1).max(1);
    let most = IMAGE_BYTES_MAX.saturating_mul(count);
    let score = |bytes: i64| percent(bytes.clamp(IMAGE_BYTES_MIN, most) - IMAGE_BYTES_MIN, most - IMAGE_BYTES_MIN);
    totals.into_iter().map(score).collect()
}

/// One for each container and each image volume.
fn images(pod: &PodInfo) -> impl Iterator<Item = Option<&str>> {
    let containers = pod.spec.containers.iter().chain(pod.spec.init_containers.iter().flatten());
    let volumes = pod.spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref());
    containers.map(|container| container.image.as_deref()).chain(volumes.map(|source| source.reference.as_deref()))
}

/// How many `PreferNoSchedule` taints the pod does not tolerate.
fn untolerated(pod: &PodInfo, node: &NodeInfo) -> i64 {
    let tolerations = pod.spec.tolerations.as_deref().unwrap_or_default();
    let soft = node.taints.iter().filter(|taint| TaintEffect::of(taint) == Some(TaintEffect::PreferNoSchedule));
    i64::try_from(soft.filter(|taint| !is_tolerated(taint, tolerations)).count()).unwrap_or(i64::MAX)
}

/// The weights of the preferred node affinity terms that the node meets: the pod's and the profile's.
fn preferred_node(profile: &Profile, pod: &PodInfo, node: &NodeInfo) -> i64 {
    let affinity = pod.spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let preferred = affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    let added = profile.added_affinity.preferred_during_scheduling_ignored_during_execution.as_ref();

    let terms = preferred.into_iter().chain(added).flatten();
    let met = terms.filter(|term| term_accepts(&term.preference, &node.name, &node.labels));
    met.map(|term| i64::from(term.weight)).sum()
}

/// 0 to the maximum, in proportion to the largest (`helper.DefaultNormalizeScore`).
fn proportional(raw: Vec<i64>) -> Vec<i64> {
    let most = raw.iter().copied().max().unwrap_or(0);
    raw.into_iter().map(|score| if most == 0 { 0 } else { score * MAX / most }).collect()
}

fn reversed(raw: Vec<i64>) -> Vec<i64> {
    proportional(raw).into_iter().map(|score| MAX - score).collect()
}

/// 0 to the maximum, between the smallest and the largest.
fn ranged(raw: Vec<i64>) -> Vec<i64> {
    let least = raw.iter().copied().min().unwrap_or(0);
    let most = raw.iter().copied().max().unwrap_or(0);
    let scaled = |score: i64| if most == least { 0 } else { score_of(fraction(score - least, most - least)) };
    raw.into_iter().map(scaled).collect()
}

/// The lower the cost the better; nodes without a cost get nothing (upstream's `NormalizeScore` of topology spread).
fn cheapest(costs: Vec<Option<i64>>) -> Vec<i64> {
    let known = || costs.iter().flatten().copied();
    let least = known().min().unwrap_or(0);
    let most = known().max().unwrap_or(0);
    let score = |cost: i64| if most == 0 { MAX } else { MAX * (most + least - cost) / most };
    costs.iter().map(|cost| cost.map_or(0, score)).collect()
}
