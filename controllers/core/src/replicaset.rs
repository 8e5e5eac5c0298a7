//! ReplicaSets and ReplicationControllers: keeps the number of active pods at `replicas`.
//!
//! A reconcile adopts and releases pods, writes the status, creates or deletes pods, and requeues for the time at which
//! the next pod becomes available (`minReadySeconds`), which causes no watch event.
//!
//! - The status is written before the pods, so that it stays current while creations fail.
//! - Terminating and terminated pods do not count, so they are replaced at once.
//! - One reconcile creates or deletes at most `BURST_PODS_MAX` pods, since `replicas` may be any number.
//! - `ReplicaFailure` is removed when the count is right, or by a write that follows the pods' and so needs them to
//!   succeed.
//! - An empty selector does nothing, since it would adopt every orphan in the namespace.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus},
        core::v1::{
            PodTemplateSpec, ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus,
        },
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use serde::Serialize;
use xebec_api::typed::enums::{ConditionStatus, ReplicaSetConditionType};
use xebec_cached_pod::CachedPod;

use crate::{
    Failure,
    action::Action,
    batch::Batch,
    claim::claim,
    meta::{self, Object},
    pods::{self, Availability},
};
use xebec_api::typed::selector;

/// Most pods created or deleted in one reconciliation (upstream's `BurstReplicas`).
pub const BURST_PODS_MAX: usize = 500;

/// What a ReplicaSet's reconciliation sees.
#[derive(Debug)]
pub struct Observed<O> {
    /// The ReplicaSet or ReplicationController.
    pub owner: Arc<O>,
    /// The pods that it controls, and the orphans in its namespace.
    pub pods: Vec<Arc<CachedPod>>,
    /// Pods of its siblings under the same controller, which make a node crowded.
    pub related: Vec<Arc<CachedPod>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// A kind that keeps a number of pods of one template.
pub trait Replicating: Object + Serialize + Clone + PartialEq {
    /// Desired replicas.
    fn replicas(&self) -> i32;
    /// Seconds a pod must be ready to count as available.
    fn min_ready_seconds(&self) -> i32;
    /// Which pods belong.
    fn selector(&self) -> LabelSelector;
    /// What new pods look like.
    fn template(&self) -> PodTemplateSpec;
    /// The present status.
    fn status(&self) -> ReplicaSetStatus;
    /// The object with another status.
    fn with_status(&self, status: ReplicaSetStatus) -> Self;
}

impl Replicating for ReplicaSet {
    fn replicas(&self) -> i32 {
        self.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
    }
    fn min_ready_seconds(&self) -> i32 {
        self.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0)
    }
    fn selector(&self) -> LabelSelector {
        self.spec.as_ref().map(|spec| spec.selector.clone()).unwrap_or_default()
    }
    fn template(&self) -> PodTemplateSpec {
        self.spec.as_ref().and_then(|spec| spec.template.clone()).unwrap_or_default()
    }
    fn status(&self) -> ReplicaSetStatus {
        self.status.clone().unwrap_or_default()
    }
    fn with_status(&self, status: ReplicaSetStatus) -> Self {
        Self { status: Some(status), ..self.clone() }
    }
}

impl Replicating for ReplicationController {
    fn replicas(&self) -> i32 {
        self.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
    }
    fn min_ready_seconds(&self) -> i32 {
        self.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0)
    }
    fn selector(&self) -> LabelSelector {
        LabelSelector {
            match_labels: self.spec.as_ref().and_then(|spec| spec.selector.clone()),
            match_expressions: None,
        }
    }
    fn template(&self) -> PodTemplateSpec {
        self.spec.as_ref().and_then(|spec| spec.template.clone()).unwrap_or_default()
    }
    fn status(&self) -> ReplicaSetStatus {
        let status = self.status.clone().unwrap_or_default();
        let conditions = status.conditions.map(|conditions| {
            let convert = |from: ReplicationControllerCondition| ReplicaSetCondition {
                type_: from.type_,
                status: from.status,
                reason: from.reason,
                message: from.message,
                last_transition_time: from.last_transition_time,
            };
            conditions.into_iter().map(convert).collect()
        });

        ReplicaSetStatus {
            replicas: status.replicas,
            fully_labeled_replicas: status.fully_labeled_replicas,
            ready_replicas: status.ready_replicas,
            available_replicas: status.available_replicas,
            observed_generation: status.observed_generation,
            terminating_replicas: None,
            conditions,
        }
    }
    fn with_status(&self, status: ReplicaSetStatus) -> Self {
        let conditions = status.conditions.map(|conditions| {
            let convert = |from: ReplicaSetCondition| ReplicationControllerCondition {
                type_: from.type_,
                status: from.status,
                reason: from.reason,
                message: from.message,
                last_transition_time: from.last_transition_time,
            };
            conditions.into_iter().map(convert).collect()
        });

        let status = ReplicationControllerStatus {
            replicas: status.replicas,
            fully_labeled_replicas: status.fully_labeled_replicas,
            ready_replicas: status.ready_replicas,
            available_replicas: status.available_replicas,
            observed_generation: status.observed_generation,
            conditions,
        };
        Self { status: Some(status), ..self.clone() }
    }
}

/// Status first, since creations may fail; then as many creations or deletions as the difference asks for.
pub fn reconcile<O: Replicating>(observed: &Observed<O>) -> Vec<Action>
where
    O::Scope: 'static,
{
    let owner = &*observed.owner;
    let wanted = owner.selector();
    if selector::is_empty(&wanted) {
        return Vec::new();
    }

    // As upstream, only active pods are released.
    let matches = |pod: &CachedPod| selector::matches(&wanted, pod.metadata.labels.as_ref());
    let alive =
        observed.pods.iter().filter(|pod| pods::is_active(pod) || !pod.is_terminated() && matches(pod)).cloned();
    let claimed = claim(owner, &wanted, alive);
    let mut actions = claimed.actions;
    let (terminating, active): (Vec<_>, Vec<_>) = claimed.owned.into_iter().partition(|pod| meta::is_deleting(&**pod));

    let (status, wake) = status(observed, &active, terminating.len());
    let is_current = status == owner.status();
    if !is_current {
        actions.push(Action::update_status(&owner.with_status(status)));
    }
    if !meta::is_deleting(owner) {
        scale(observed, active, &mut actions);
    }
    if is_current {
        actions.extend(clear_failure(owner));
    }
    if let Some(after) = wake.and_then(|at| meta::until(observed.now, at)) {
        actions.push(Action::Wake { after });
    }
    actions
}

fn scale<O: Replicating>(observed: &Observed<O>, mut active: Vec<Arc<CachedPod>>, actions: &mut Vec<Action>)
where
    O::Scope: 'static,
{
    let owner = &*observed.owner;
    let want = usize::try_from(owner.replicas()).unwrap_or(0);
    if active.len() < want {
        let pod = pods::from_template(&owner.template(), owner);
        actions.extend(Batch::first_of((active.len()..want).map(|_| Action::create(&pod))));
        return;
    }
    let surplus = (active.len() - want).min(BURST_PODS_MAX);
    if surplus == 0 {
        return;
    }

    // Upstream prefers crowded nodes only for a ReplicaSet that has a controller.
    let mut crowd: BTreeMap<String, usize> = BTreeMap::new();
    if O::KIND == "ReplicaSet" && meta::controller_of(owner.metadata()).is_some() {
        for pod in active.iter().chain(&observed.related).filter(|pod| pods::is_active(pod)) {
            *crowd.entry(pod.node_name.clone()).or_default() += 1;
        }
    }
    pods::rank_for_deletion(&mut active, observed.now, |pod| crowd.get(&pod.node_name).copied().unwrap_or(0));
    for pod in &active[..surplus] {
        actions.push(Action::delete(&**pod));
        actions.push(Action::normal(owner, "SuccessfulDelete", format!("Deleted pod: {}", meta::name(&**pod))));
    }
}

fn status<O: Replicating>(
    observed: &Observed<O>,
    active: &[Arc<CachedPod>],
    terminating: usize,
) -> (ReplicaSetStatus, Option<Timestamp>) {
    let owner = &*observed.owner;
    let template = owner.template().metadata.and_then(|meta| meta.labels).unwrap_or_default();

    let mut labelled = 0;
    let mut ready = 0;
    let mut available = 0;
    let mut wake: Option<Timestamp> = None;
    for pod in active {
        labelled += i32::from(selector::contains(&template, pod.metadata.labels.as_ref()));
        match pods::availability(pod, owner.min_ready_seconds(), observed.now) {
            Availability::Available => {
                ready += 1;
                available += 1;
            }
            Availability::At(at) => {
                ready += 1;
                wake = Some(wake.map_or(at, |earlier| earlier.min(at)));
            }
            Availability::NotReady => ready += i32::from(pods::is_ready(pod)),
        }
    }

    let status = ReplicaSetStatus {
        replicas: count(active.len()),
        fully_labeled_replicas: Some(labelled).filter(|n| *n > 0),
        ready_replicas: Some(ready).filter(|n| *n > 0),
        available_replicas: Some(available).filter(|n| *n > 0),
        // A ReplicationController has no such field.
        terminating_replicas: (O::KIND == "ReplicaSet").then_some(count(terminating)),
        observed_generation: owner.metadata().generation,
        conditions: conditions(observed, count(active.len())),
    };
    (status, wake)
}

/// `ReplicaFailure` reports the first pod that could not be created or deleted, until the number of pods is right.
fn conditions<O: Replicating>(observed: &Observed<O>, active: i32) -> Option<Vec<ReplicaSetCondition>> {
    let owner = &*observed.owner;
    let mut conditions = owner.status().conditions.unwrap_or_default();
    let is_reported = conditions.iter().any(|condition| ReplicaSetConditionType::ReplicaFailure.is(&condition.type_));

    if active == owner.replicas() || meta::is_deleting(owner) {
        conditions.retain(|condition| !ReplicaSetConditionType::ReplicaFailure.is(&condition.type_));
    } else if let Some(failure) = &observed.failure
        && matches!(failure.reason, "FailedCreate" | "FailedDelete")
        && !is_reported
    {
        let prefix = if failure.reason == "FailedDelete" { "unable to delete pods: " } else { "" };
        conditions.push(ReplicaSetCondition {
            type_: ReplicaSetConditionType::ReplicaFailure.to_string(),
            status: ConditionStatus::True.to_string(),
            reason: Some(failure.reason.to_owned()),
            message: Some(format!("{prefix}{}", failure.message)),
            last_transition_time: Some(meta::wire_time(observed.now)),
        });
    }
    Some(conditions).filter(|conditions| !conditions.is_empty())
}

/// The write that removes `ReplicaFailure`. It follows the pods' writes, and so is made only if none of them fails.
fn clear_failure<O: Replicating>(owner: &O) -> Option<Action>
where
    O::Scope: 'static,
{
    let mut status = owner.status();
    let conditions = status.conditions.as_mut()?;
    let position =
        conditions.iter().position(|condition| ReplicaSetConditionType::ReplicaFailure.is(&condition.type_))?;
    conditions.remove(position);
    status.conditions.take_if(|conditions| conditions.is_empty());

    Some(Action::update_status(&owner.with_status(status)))
}

pub(crate) fn count(n: usize) -> i32 {
    i32::try_from(n).unwrap_or(i32::MAX)
}

/// A number of pods as the API can hold it.
pub(crate) fn saturated(pods: i64) -> i32 {
    i32::try_from(pods.max(0)).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests;
