//! Preemption of pods with a lower priority (upstream `defaultpreemption`).

use k8s_openapi::api::core::v1::Pod;
use std::cmp::Reverse;
use std::sync::Arc;

use crate::decide::{Filters, Unfit};
use crate::filter::Reason;
use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::snapshot::Snapshot;

/// Whom to evict where.
#[derive(Clone, Debug)]
pub struct Preemption {
    /// The node on which `pod` then fits.
    pub node: String,
    /// The pods to evict, least important first. Never empty.
    pub victims: Vec<Arc<PodInfo>>,
    /// How many of them a PodDisruptionBudget would keep.
    pub broken: usize,
}

/// [`Profile::preempt`] with the default profile.
pub fn preempt(snapshot: &Snapshot, pod: &Pod, unfit: &Unfit) -> Option<Preemption> {
    Profile::default().preempt(snapshot, pod, unfit)
}

impl Profile {
    /// Where evicting pods of lower priority makes room for `pod`, with the least harm: fewest violated disruption
    /// budgets, then lowest highest victim, fewest victims, least sum of priorities (`pickOneNodeForPreemption`).
    pub fn preempt(&self, snapshot: &Snapshot, pod: &Pod, unfit: &Unfit) -> Option<Preemption> {
        let pod = PodInfo::new(pod);
        if pod.never_preempts || !self.preempts {
            return None;
        }
        let resolvable = unfit.refused.iter().filter(|(_, reasons)| reasons.iter().all(Reason::preemption_may_help));
        let candidates = resolvable.filter_map(|(node, _)| {
            let (victims, broken) = victims(self, snapshot, &pod, node)?;
            Some(Preemption { node: node.clone(), victims, broken })
        });
        candidates.min_by_key(|candidate| {
            let priorities = || candidate.victims.iter().map(|victim| i64::from(victim.priority));
            (
                candidate.broken,
                priorities().max(),
                candidate.victims.len(),
                priorities().sum::<i64>(),
                candidate.node.clone(),
            )
        })
    }
}

/// The fewest pods whose eviction makes the pod fit on `node`, and how many of them break a budget: all less important ones
/// go, and then come back, those with a budget to break and the most important first, as long as the pod still fits.
fn victims(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, node: &str) -> Option<(Vec<Arc<PodInfo>>, usize)> {
    let mut lesser: Vec<_> =
        snapshot.node(node)?.pods().filter(|other| other.priority < pod.priority).cloned().collect();
    if lesser.is_empty() {
        return None;
    }
    lesser.sort_by_key(|other| (Reverse(other.priority), other.uid.clone()));
    let breaking = snapshot.breaking(&lesser);
    lesser.sort_by_key(|other| !breaking.contains(&other.uid));
    let mut trial = snapshot.clone();
    lesser.iter().for_each(|other| trial.remove_pod(&other.uid));
    if !fits(profile, &trial, pod, node) {
        return None;
    }
    let mut victims = Vec::new();
    for other in lesser {
        let before = trial.clone();
        trial.place(other.clone(), node);
        if !fits(profile, &trial, pod, node) {
            trial = before;
            victims.push(other);
        }
    }
    victims.sort_by_key(|victim| (victim.priority, Reverse(victim.uid.clone())));
    let broken = victims.iter().filter(|victim| breaking.contains(&victim.uid)).count();
    (!victims.is_empty()).then_some((victims, broken))
}

fn fits(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, node: &str) -> bool {
    snapshot.node(node).is_some_and(|node| Filters::new(profile, snapshot, pod).refusals(node).is_empty())
}
