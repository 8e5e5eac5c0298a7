//! PodDisruptionBudgets: how many pods may go now (upstream `pkg/controller/disruption`). Evictions spend what the status
//! allows; see the API server's eviction subresource.
//!
//! A reconcile computes the expected and the desired number of pods, drops expired entries of `status.disruptedPods`,
//! counts the healthy pods, and writes the status if it changed.
//!
//! - The status is written at the cached resourceVersion, so that it cannot undo a concurrent eviction's decrement.
//! - A pod in `disruptedPods` is not healthy: its deletion may not have reached the cache yet.
//! - If the expected number is unknown or zero, no disruption is allowed.
//! - Entries and stale `DisruptionTarget` conditions expire by the time at which this process first saw them, because
//!   their own timestamps are from an API server's clock.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::{
    api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus},
    apimachinery::pkg::{
        apis::meta::v1::{Condition, Time},
        util::intstr::IntOrString,
    },
};
use serde_json::json;
use xebec_api::typed::enums::{ConditionStatus, PdbConditionType, PodConditionType};
use xebec_cached_pod::CachedPod;

use crate::{
    action::{Action, Target},
    deployment::resolve_percent,
    meta,
    pod_conditions::with_fields,
    pods,
    replicaset::count,
};
use xebec_api::typed::selector;

/// Time after which an eviction that deleted no pod no longer counts, and a stale DisruptionTarget condition is reset.
const DELETION_SECONDS: i64 = 120;
const ALLOWED: &str = PdbConditionType::DisruptionAllowed.as_str();
const TARGET: PodConditionType = PodConditionType::DisruptionTarget;

/// A pod's controller, as far as a budget depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The pod has no controller.
    None,
    /// A controller with a replica count.
    Scaled {
        /// The controller's UID, so that its replicas count once for all of its pods.
        uid: String,
        /// Its desired replicas.
        replicas: i32,
    },
    /// A controller without a `scale` subresource.
    Unscaled(String),
}

/// What is seen of one budget.
#[derive(Debug)]
pub struct Observed {
    /// The budget to reconcile, as cached.
    pub budget: Arc<PodDisruptionBudget>,
    /// The selected pods with their controllers; [`needs_owners`] says whether those matter.
    pub pods: Vec<(Arc<CachedPod>, Owner)>,
    /// When each entry of `status.disruptedPods` was first observed. The entry's own time is by the API server's clock, whose
    /// skew may exceed the timeout.
    pub evicted: BTreeMap<String, Timestamp>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Whether a budget selects a pod.
#[must_use]
pub fn selects(budget: &PodDisruptionBudget, pod: &CachedPod) -> bool {
    let wanted = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    meta::namespace(budget) == meta::namespace(pod)
        && wanted.is_some_and(|wanted| selector::matches(wanted, pod.metadata.labels.as_ref()))
}

/// Whether the budget depends on the controllers' replica counts.
#[must_use]
pub fn needs_owners(budget: &PodDisruptionBudget) -> bool {
    budget.spec.as_ref().is_some_and(|spec| {
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
    })
}

/// Recomputes the budget's status, and writes it if it changed.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let budget = &*observed.budget;
    let before = budget.status.clone().unwrap_or_default();
    let mut actions = Vec::new();
    let (status, wake) = match expected(observed) {
        Ok((expected, desired)) => {
            let (disrupted, wake) = disrupted(observed, &before, &mut actions);
            (status(observed, &before, expected, desired, disrupted), wake)
        }
        // Fail safe: without an expected pod count, no disruption is allowed.
        Err(why) => {
            let mut status = PodDisruptionBudgetStatus { disruptions_allowed: 0, ..before.clone() };
            set_condition(&mut status, "False", "SyncFailed", &why, observed.now);
            (status, None)
        }
    };

    if budget.status.as_ref() != Some(&status) {
        if observed.pods.is_empty() {
            actions.push(Action::normal(budget, "NoPods", "No matching pods found".to_owned()));
        }
        let failed = status.conditions.iter().flatten().find(|condition| condition.reason == "SyncFailed");
        if let Some(condition) = failed {
            let why = format!("Failed to calculate the number of expected pods: {}", condition.message);
            actions.push(Action::warning(budget, "CalculateExpectedPodCountFailed", why));
        }
        if needs_owners(budget) && observed.pods.iter().any(|(_, owner)| *owner == Owner::None) {
            let why = "Some selected pods have no controller and are not counted in expectedPods. \
                To count them, set .spec.minAvailable to an integer.";
            actions.push(Action::warning(budget, "UnmanagedPods", why.to_owned()));
        }

        let mut copy = budget.clone();
        copy.status = Some(status);
        actions.push(Action::update_status(&copy));
    }

    actions.extend(wake.and_then(|at| meta::until(observed.now, at)).map(|after| Action::Wake { after }));
    actions
}

/// How many pods there should be, and how many of them healthy.
fn expected(observed: &Observed) -> Result<(i32, i32), String> {
    let Some(spec) = &observed.budget.spec else { return Ok((0, 0)) };
    let all = || -> Result<i32, String> {
        let mut scales: BTreeMap<&str, i32> = BTreeMap::new();
        for (pod, owner) in &observed.pods {
            match owner {
                Owner::None => {}
                Owner::Scaled { uid, replicas } => {
                    scales.insert(uid, *replicas);
                }
                Owner::Unscaled(why) if why.is_empty() => {
                    return Err(format!("found no controllers for pod {:?}", meta::name(&**pod)));
                }
                Owner::Unscaled(why) => return Err(why.clone()),
            }
        }
        Ok(scales.into_values().fold(0, i32::saturating_add))
    };

    match (&spec.max_unavailable, &spec.min_available) {
        (Some(most), _) => {
            let all = all()?;
            Ok((all, all.saturating_sub(resolve_percent(most, all, true)).max(0)))
        }
        (None, Some(IntOrString::Int(least))) => Ok((count(observed.pods.len()), *least)),
        (None, Some(least)) => {
            let all = all()?;
            Ok((all, resolve_percent(least, all, true)))
        }
        (None, None) => Ok((0, 0)),
    }
}

/// The evicted pods that are not terminating yet, and when the first of those entries expires.
fn disrupted(
    observed: &Observed,
    before: &PodDisruptionBudgetStatus,
    actions: &mut Vec<Action>,
) -> (BTreeMap<String, Time>, Option<Timestamp>) {
    let mut kept = BTreeMap::new();
    let mut wake = None;
    for (pod, _) in observed.pods.iter().filter(|(pod, _)| !meta::is_deleting(&**pod)) {
        let Some(at) = before.disrupted_pods.as_ref().and_then(|pods| pods.get(meta::name(&**pod))) else { continue };
        let since = observed.evicted.get(meta::name(&**pod)).copied().unwrap_or(observed.now);
        let end = meta::after_seconds(since, DELETION_SECONDS);
        if end <= observed.now {
            let namespace = meta::namespace(&*observed.budget);
            let name = meta::name(&*observed.budget);
            let message = format!("Pod was expected by PDB {namespace}/{name} to be deleted but it wasn't");
            actions.push(Action::warning(&**pod, "NotDeleted", message));
            continue;
        }

        wake = Some(wake.map_or(end, |earlier: Timestamp| earlier.min(end)));
        kept.insert(meta::name(&**pod).to_owned(), at.clone());
    }
    (kept, wake)
}

fn status(
    observed: &Observed,
    before: &PodDisruptionBudgetStatus,
    expected: i32,
    desired: i32,
    disrupted: BTreeMap<String, Time>,
) -> PodDisruptionBudgetStatus {
    let healthy = observed
        .pods
        .iter()
        .map(|(pod, _)| &**pod)
        .filter(|pod| !meta::is_deleting(*pod) && !disrupted.contains_key(meta::name(*pod)) && pods::is_ready(pod));
    let healthy = count(healthy.count());
    // A budget without pods allows nothing, so that its first pods are safe before they are counted.
    let allowed = if expected > 0 { (healthy - desired).max(0) } else { 0 };

    let mut status = PodDisruptionBudgetStatus {
        current_healthy: healthy,
        desired_healthy: desired,
        expected_pods: expected,
        disruptions_allowed: allowed,
        disrupted_pods: Some(disrupted).filter(|pods| !pods.is_empty()),
        observed_generation: observed.budget.metadata.generation,
        conditions: before.conditions.clone(),
    };

    let (value, reason) = if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    set_condition(&mut status, value, reason, "", observed.now);
    status
}

fn set_condition(status: &mut PodDisruptionBudgetStatus, value: &str, reason: &str, message: &str, now: Timestamp) {
    let observed_generation = status.observed_generation;
    let conditions = status.conditions.get_or_insert_default();
    let before = conditions.iter().find(|condition| condition.type_ == ALLOWED && condition.status == value);
    let since = before.map_or(meta::wire_time(now), |condition| condition.last_transition_time.clone());

    conditions.retain(|condition| condition.type_ != ALLOWED);
    conditions.push(Condition {
        type_: ALLOWED.to_owned(),
        status: value.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: since,
        observed_generation,
    });
}

/// Whether a pod is marked as the target of a disruption that has not come yet.
#[must_use]
pub fn is_target(pod: &CachedPod) -> bool {
    // The kubelet terminates a pod without deleting it, however long its grace period is.
    pod.true_condition(TARGET).is_some_and(|mark| &*mark.reason != "TerminationByKubelet")
        && !meta::is_deleting(pod)
        && !pod.is_terminated()
}

/// Takes the mark of a disruption off a pod that was not deleted after all. `since` is when the mark was first seen: the time in
/// it is by the clock of the API server that made it.
#[must_use]
pub fn clear_stale_target(pod: &CachedPod, since: Timestamp, now: Timestamp) -> Vec<Action> {
    if !is_target(pod) {
        return Vec::new();
    }
    if let Some(after) = meta::until(now, meta::after_seconds(since, DELETION_SECONDS)) {
        return vec![Action::Wake { after }];
    }

    let fields = json!({
        "status": ConditionStatus::False.as_str(),
        "reason": null,
        "message": null,
        "observedGeneration": pod.metadata.generation,
        "lastTransitionTime": meta::wire_time(now),
    });
    let conditions = with_fields(pod, TARGET, fields);

    // The patch must not apply after a write of the kubelet.
    let metadata = json!({ "resourceVersion": pod.metadata.resource_version });
    let body = json!({ "metadata": metadata, "status": { "conditions": conditions } });
    vec![Action::Patch { target: Target::of(pod), subresource: Some("status"), body }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    /// Expected, desired and healthy pods, and the disruptions allowed.
    fn check(spec: Value, ready: usize, unready: usize, owner: &Owner, numbers: [i32; 4]) {
        let budget = json!({ "metadata": { "name": "b", "namespace": "a", "generation": 3 }, "spec": spec });
        let pod = |index: usize| {
            let status = if index < ready { "True" } else { "False" };
            let pod = json!({ "metadata": { "name": format!("p{index}"), "namespace": "a" },
                "status": { "conditions": [{ "type": "Ready", "status": status }] } });
            (Arc::new(serde_json::from_value(pod).unwrap()), owner.clone())
        };
        let mut observed = Observed {
            budget: Arc::new(serde_json::from_value(budget).unwrap()),
            pods: (0..ready + unready).map(pod).collect(),
            evicted: BTreeMap::new(),
            now: Timestamp::UNIX_EPOCH,
        };
        let actions = reconcile(&observed);
        let Some(Action::Update { body, .. }) = actions.last() else { panic!("{actions:?}") };
        let updated: PodDisruptionBudget = serde_json::from_value(body.clone()).unwrap();
        let status = updated.status.clone().unwrap();
        let seen = [status.expected_pods, status.desired_healthy, status.current_healthy, status.disruptions_allowed];
        assert_eq!(seen, numbers, "{spec}");
        observed.budget = Arc::new(updated);
        assert!(reconcile(&observed).is_empty(), "an unchanged status is not written");
    }

    #[test]
    fn budgets_count_what_owners_ask_for() {
        let five = Owner::Scaled { uid: "d".into(), replicas: 5 };
        check(json!({ "minAvailable": 2 }), 3, 0, &Owner::None, [3, 2, 3, 1]);
        check(json!({ "minAvailable": 4 }), 3, 0, &Owner::None, [3, 4, 3, 0]);
        check(json!({ "minAvailable": "50%" }), 4, 1, &five, [5, 3, 4, 1]);
        check(json!({ "maxUnavailable": 1 }), 5, 0, &five, [5, 4, 5, 1]);
        check(json!({ "maxUnavailable": "30%" }), 4, 0, &five, [5, 3, 4, 1]);
        check(json!({ "maxUnavailable": 1 }), 2, 0, &Owner::Unscaled("no scale".into()), [0, 0, 0, 0]);
        check(json!({ "maxUnavailable": 1 }), 0, 0, &five, [0, 0, 0, 0]);
    }

    #[test]
    fn evicted_pods_count_as_gone_for_a_while() {
        let budget = json!({ "metadata": { "name": "b", "namespace": "a" }, "spec": { "minAvailable": 1 },
            "status": { "currentHealthy": 2, "desiredHealthy": 1, "expectedPods": 2, "disruptionsAllowed": 0,
                // By a clock that is days behind.
                "disruptedPods": { "p": "1969-12-01T00:00:00Z" } } });
        let pod = json!({ "metadata": { "name": "p", "namespace": "a" },
            "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
        let mut observed = Observed {
            budget: Arc::new(serde_json::from_value(budget).unwrap()),
            pods: vec![(Arc::new(serde_json::from_value(pod).unwrap()), Owner::None)],
            evicted: BTreeMap::from([("p".to_owned(), Timestamp::UNIX_EPOCH)]),
            now: meta::after_seconds(Timestamp::UNIX_EPOCH, 20),
        };
        let shown = |observed: &Observed| reconcile(observed).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(shown(&observed), ["update poddisruptionbudgets.policy a/b status", "wake after 100s"]);
        observed.now = meta::after_seconds(Timestamp::UNIX_EPOCH, 120);
        assert!(shown(&observed)[0].starts_with("event NotDeleted"));
    }

    #[test]
    fn a_target_is_spared_two_minutes_after_its_mark_was_seen() {
        let pod = |status: &str, phase: &str| {
            // By a clock that is days behind.
            let mark =
                json!({ "type": "DisruptionTarget", "status": status, "lastTransitionTime": "1969-12-01T00:00:00Z" });
            let status = json!({ "phase": phase, "conditions": [mark] });
            serde_json::from_value::<CachedPod>(
                json!({ "metadata": { "name": "p", "namespace": "a" }, "status": status }),
            )
            .unwrap()
        };
        let after = |pod: &CachedPod, seconds| {
            let actions =
                clear_stale_target(pod, Timestamp::UNIX_EPOCH, meta::after_seconds(Timestamp::UNIX_EPOCH, seconds));
            actions.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let target = pod("True", "Running");
        assert_eq!(after(&target, 20), ["wake after 100s"]);
        assert_eq!(after(&target, 120), ["patch pods a/p status"]);
        assert!(after(&pod("False", "Running"), 120).is_empty());
        assert!(after(&pod("True", "Succeeded"), 120).is_empty());
    }

    #[test]
    fn a_stale_mark_loses_its_reason_unless_the_kubelet_set_it() {
        let clear = |reason: &str| {
            let status = json!({ "conditions": [{ "type": TARGET.as_str(), "status": "True", "reason": reason }] });
            let pod: Arc<CachedPod> =
                crate::testing::parse(json!({ "metadata": { "resourceVersion": "7" }, "status": status }));
            clear_stale_target(&pod, Timestamp::UNIX_EPOCH, meta::after_seconds(Timestamp::UNIX_EPOCH, 120))
        };
        assert!(clear("TerminationByKubelet").is_empty());

        let actions = clear("EvictionByEvictionAPI");
        let patch = crate::testing::written(&actions);
        assert_eq!(patch["metadata"]["resourceVersion"], "7");
        assert_eq!(patch["status"]["conditions"][0]["status"], "False");
        assert!(patch["status"]["conditions"][0]["reason"].is_null());
    }
}
