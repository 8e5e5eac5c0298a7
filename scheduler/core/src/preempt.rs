//! Preemption of pods with a lower priority (upstream `defaultpreemption`).

use std::cmp::Reverse;
use std::sync::Arc;

use crate::decide::{Filters, Unfit, summary};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::reason::Reason;
use crate::resources::Resources;
use crate::snapshot::Snapshot;

pub(crate) const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
pub(crate) const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";

/// Whom to evict where.
#[derive(Clone, Debug)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Preemption {
    /// The node on which `pod` then fits.
    pub node: String,
    /// The pods to evict, least important first. Never empty.
    pub victims: Vec<Arc<PodInfo>>,
    /// How many of them a PodDisruptionBudget would keep.
    pub broken: usize,
}

/// What follows for a pod that fits on no node (upstream's PostFilter).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PostFilter {
    /// The pods to evict, if that helps.
    pub preemption: Option<Preemption>,
    /// The pod's `nominatedNodeName` from now on.
    pub nominated: Option<String>,
    /// Pods of lower priority that lose their nomination to this one.
    pub displaced: Vec<Arc<PodInfo>>,
    /// The message of its `PodScheduled` condition.
    pub message: String,
    /// Whether spreading or affinity prevents a preemption, so that the binding of another pod may allow it.
    pub awaits_pods: bool,
}

impl Profile {
    /// Decides about preemption and nomination for a pod that [`Self::decide`] has rejected.
    #[doc(hidden)]
    pub fn run_post_filter(&self, snapshot: &Snapshot, pod: &PodInfo, unfit: &Unfit) -> PostFilter {
        if unfit.nodes == 0 || !self.preempts || unfit.error().is_some() {
            return PostFilter { message: unfit.to_string(), ..PostFilter::default() };
        }

        let nominated = snapshot.nominated_node(&pod.uid).map(str::to_owned);
        // Upstream's DynamicResources plugin runs first, and adds these texts to the message of every pod.
        if unfit.reason_of_pod().is_some() {
            return PostFilter { nominated, message: format!("{unfit} not found"), ..PostFilter::default() };
        }
        let has_claims = pod.spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty());
        let claims = if has_claims { "still not schedulable" } else { "no new claims to deallocate" };
        let without_victims = |nominated: Option<String>, why: &str| PostFilter {
            nominated,
            message: format!("{unfit} {claims}, preemption: {why}"),
            ..PostFilter::default()
        };

        if pod.never_preempts {
            return without_victims(nominated, "not eligible due to preemptionPolicy=Never.");
        }
        if snapshot.has_terminating_victims(&pod.uid, unfit) {
            return without_victims(nominated, "not eligible due to a terminating pod on the nominated node.");
        }
        let preemption = match self.best_candidate(snapshot, pod, unfit) {
            Ok(preemption) => preemption,
            Err(reasons) => {
                let awaits_pods =
                    [Reason::Spread, Reason::Affinity].iter().any(|reason| reasons.contains(&reason.to_string()));
                return PostFilter { awaits_pods, ..without_victims(None, &summary(unfit.nodes, reasons)) };
            }
        };

        // Pods that were nominated after this one have left room for it. Its eviction may be refused for ever, and each retry
        // would displace them again.
        let is_repeated = nominated.as_ref() == Some(&preemption.node);
        let displaces = !is_repeated && preemption.victims.iter().any(|victim| !victim.terminating);
        PostFilter {
            nominated: Some(preemption.node.clone()),
            displaced: if displaces { snapshot.nominees_behind(pod, &preemption.node) } else { Vec::new() },
            preemption: Some(preemption),
            message: unfit.to_string(),
            awaits_pods: false,
        }
    }

    /// The least harmful preemption, or every node's reasons against one.
    pub(crate) fn best_candidate(
        &self,
        snapshot: &Snapshot,
        pod: &PodInfo,
        unfit: &Unfit,
    ) -> Result<Preemption, Vec<String>> {
        let filters = Filters::new(self, snapshot, pod);
        let mut candidates = Vec::new();
        let mut obstacles = Vec::new();
        for (name, reasons) in &unfit.refused {
            let Some(node) = snapshot.node(name).filter(|node| may_help(pod, node, reasons)) else {
                obstacles.push(NOT_HELPFUL.to_owned());
                continue;
            };
            // An eviction does not count as freeing a device, so devices are checked once for a node.
            if let Some(reason) = filters.device_refusal(node) {
                obstacles.push(reason.to_string());
                continue;
            }

            match candidate(self, snapshot, pod, node) {
                Ok(preemption) => candidates.push(preemption),
                Err(reasons) => obstacles.extend(reasons),
            }
        }
        candidates.into_iter().min_by_key(harm).ok_or(obstacles)
    }
}

/// Whether evictions could remove the reasons for which a node was rejected.
pub(crate) fn may_help(pod: &PodInfo, node: &NodeInfo, reasons: &[Reason]) -> bool {
    reasons.iter().all(|reason| match reason {
        Reason::Resource(_) => node.allocatable.fits(&Resources::default(), &pod.requests_on(node)),
        other => other.preemption_may_help(),
    })
}

/// Orders candidates by violated budgets, the highest priority of a victim, the sum of priorities, the number of victims,
/// and how long the most important victim has run (upstream `pickOneNodeForPreemption`).
fn harm(candidate: &Preemption) -> impl Ord + use<> {
    let most_important = candidate.victims.last();
    // Shifted to be non-negative, so that a further victim never lowers the sum.
    let sum: i64 = candidate.victims.iter().map(|victim| i64::from(victim.priority) - i64::from(i32::MIN)).sum();
    (
        candidate.broken,
        most_important.map(|victim| victim.priority),
        sum,
        candidate.victims.len(),
        most_important.map(|victim| Reverse(victim.started)),
    )
}

/// The pods whose eviction makes the pod fit on `node`: all of lower priority go, and then come back, those with a budget
/// to break and the most important first, as long as the pod still fits. Of equal priorities the older is more important.
fn candidate(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
    node: &NodeInfo,
) -> Result<Preemption, Vec<String>> {
    let mut lower_priority_pods: Vec<_> = node.pods().filter(|other| other.priority < pod.priority).cloned().collect();
    if lower_priority_pods.is_empty() {
        return Err(vec![NO_VICTIMS.to_owned()]);
    }
    lower_priority_pods.sort_by_key(|other| (Reverse(other.priority), other.started));
    let breaking = snapshot.breaking(&lower_priority_pods);
    lower_priority_pods.sort_by_key(|other| !breaking.contains(&other.uid));

    let mut trial = snapshot.clone();
    for other in &lower_priority_pods {
        trial.remove_pod(&other.uid);
    }
    let remaining = refusals(profile, &trial, pod, &node.name);
    if !remaining.is_empty() {
        return Err(remaining.iter().map(ToString::to_string).collect());
    }

    let mut victims = Vec::new();
    for other in lower_priority_pods {
        let before = trial.clone();
        trial.place(other.clone(), &node.name);
        if !refusals(profile, &trial, pod, &node.name).is_empty() {
            trial = before;
            victims.push(other);
        }
    }
    if victims.is_empty() {
        return Err(vec![NO_VICTIMS.to_owned()]);
    }

    victims.sort_by_key(|victim| (victim.priority, Reverse(victim.started)));
    let broken = victims.iter().filter(|victim| breaking.contains(&victim.uid)).count();
    Ok(Preemption { node: node.name.to_string(), victims, broken })
}

fn refusals(profile: &Profile, trial: &Snapshot, pod: &PodInfo, node: &str) -> Vec<Reason> {
    let node = trial.node(node).expect("a trial removes no node");
    Filters::without_claims(profile, trial, pod).refusals(node)
}
