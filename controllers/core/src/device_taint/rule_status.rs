//! The condition `EvictionInProgress` of a DeviceTaintRule, in upstream's words.
//!
//! With `NoExecute` it counts the pods that are still to be evicted, and is written at most once in [`STATUS_PERIOD`]. With `None`
//! it says what `NoExecute` would do, once for each generation of the rule.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::{
    api::resource::v1::{ResourceClaim, ResourceSlice},
    apimachinery::pkg::apis::meta::v1::Condition,
};
use serde_json::json;
use xebec_api::typed::enums::ConditionStatus;
use xebec_cached_pod::CachedPod;

use super::{NO_EXECUTE, Taint, allocated, holds, identity, published, selects};
use crate::{Action, Target, later_kinds::DeviceTaintRule, meta};

/// The least time between two reports on one generation of a rule.
pub const STATUS_PERIOD: Duration = Duration::from_secs(10);
const CONDITION: &str = "EvictionInProgress";
const NO_EFFECT: &str = "None";

/// What is seen of one rule.
#[derive(Debug)]
pub struct RuleObserved {
    /// The rule, as cached.
    pub rule: Arc<DeviceTaintRule>,
    /// At least the claims that it selects a device of, each with the pods that name it.
    pub claims: Vec<(Arc<ResourceClaim>, Vec<Arc<CachedPod>>)>,
    /// At least all slices of the pools that it selects.
    pub slices: Vec<Arc<ResourceSlice>>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// The pods that one leader has evicted for one rule.
#[derive(Debug, Default)]
pub struct Tally {
    evicted: usize,
    /// The UIDs of the pods whose deletion was requested. Each counts once it has stopped being pending.
    requested: HashSet<String>,
}

impl Tally {
    /// Notes that a pod is being deleted. That may be refused, and then be tried again.
    pub fn request(&mut self, pod: &CachedPod) {
        self.requested.insert(meta::uid(pod).to_owned());
    }
}

fn condition(rule: &DeviceTaintRule) -> Option<&Condition> {
    rule.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == CONDITION)
}

/// After what time a rule's condition may be reported; `None` if it is final.
#[must_use]
pub fn needs_status(rule: &DeviceTaintRule, now: Timestamp) -> Option<Duration> {
    let current = condition(rule).filter(|condition| condition.observed_generation == rule.metadata.generation);
    let Some(current) = current else { return Some(Duration::ZERO) };
    if rule.spec.taint.effect != NO_EXECUTE {
        return None;
    }

    // A time in the future is from another leader's clock, and delays nothing.
    let age = Duration::try_from(now.duration_since(current.last_transition_time.0)).unwrap_or(STATUS_PERIOD);
    Some(STATUS_PERIOD.saturating_sub(age))
}

/// Writes the condition if it has changed.
#[must_use]
pub fn report(observed: &RuleObserved, tally: &mut Tally) -> Option<Action> {
    let rule = &*observed.rule;
    let pending = pending(observed);
    let requested = tally.requested.len();
    tally.requested.retain(|uid| pending.contains_key(uid.as_str()));
    tally.evicted += requested - tally.requested.len();

    let (status, reason, mut sentences) = describe(observed, &pending, tally.evicted);
    if tally.evicted > 0 {
        sentences.push(format!("{} evicted since starting the controller.", counted(tally.evicted, "pod", "pods")));
    }
    let new = Condition {
        type_: CONDITION.to_owned(),
        status: status.to_string(),
        reason: reason.to_owned(),
        message: sentences.join(" "),
        observed_generation: rule.metadata.generation,
        last_transition_time: meta::wire_time(observed.now),
    };
    let is_same =
        |old: &Condition| *old == Condition { last_transition_time: old.last_transition_time.clone(), ..new.clone() };
    if condition(rule).is_some_and(is_same) {
        return None;
    }

    let mut conditions = rule.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    conditions.retain(|other| other.type_ != CONDITION);
    conditions.push(new);
    // A merge patch replaces all conditions, and would undo another's write.
    let metadata = json!({ "resourceVersion": rule.metadata.resource_version });
    let body = json!({ "metadata": metadata, "status": { "conditions": conditions } });
    Some(Action::Patch { target: Target::of(rule), subresource: Some("status"), body })
}

/// The pods that the rule's taint would evict, now or later: their namespaces by their UIDs.
fn pending(observed: &RuleObserved) -> BTreeMap<&str, &str> {
    let rule = &*observed.rule;
    let taint = Taint::of_rule(rule);

    let mut pending = BTreeMap::new();
    for (claim, users) in &observed.claims {
        if allocated(claim).iter().any(|device| selects(rule, identity(device)) && taint.due(device).is_some()) {
            let holders = users.iter().filter(|pod| holds(pod, claim));
            pending.extend(holders.map(|pod| (meta::uid(&**pod), meta::namespace(&**pod))));
        }
    }
    pending
}

/// The condition's status, its reason, and the first sentences of its message.
fn describe(
    observed: &RuleObserved,
    pending: &BTreeMap<&str, &str>,
    evicted: usize,
) -> (ConditionStatus, &'static str, Vec<String>) {
    let rule = &*observed.rule;
    let namespaces = counted(pending.values().collect::<BTreeSet<_>>().len(), "namespace", "different namespaces");

    match rule.spec.taint.effect.as_str() {
        NO_EXECUTE if !pending.is_empty() => {
            let message =
                format!("{} to be evicted in {namespaces}.", counted(pending.len(), "pod needs", "pods need"));
            (ConditionStatus::True, "PodsPendingEviction", vec![message])
        }
        NO_EXECUTE if evicted > 0 => (ConditionStatus::False, "Completed", Vec::new()),
        NO_EXECUTE => (ConditionStatus::False, "NotStarted", Vec::new()),
        NO_EFFECT => {
            let in_slices = published(&observed.slices).into_iter().filter(|(id, ..)| selects(rule, *id)).count();
            let in_claims = observed.claims.iter().flat_map(|(claim, _)| allocated(claim));
            let in_claims = in_claims.filter(|device| selects(rule, identity(device))).count();

            let message = format!(
                "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. This \
                 information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
                counted(in_slices, "published device", "published devices"),
                counted(in_claims, "allocated device", "allocated devices"),
                counted(pending.len(), "pod", "pods"),
            );
            (ConditionStatus::False, "NoEffect", vec![message])
        }
        _ => {
            (ConditionStatus::False, "OtherEffect", vec!["Eviction only happens for the NoExecute effect.".to_owned()])
        }
    }
}

fn counted(count: usize, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}
