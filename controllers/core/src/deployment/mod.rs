//! Deployments: ReplicaSets that replace each other, step by step.
//!
//! Mirrors upstream's `pkg/controller/deployment`: one reconciliation makes at most one step, computes the status from
//! the ReplicaSets' own status, and the next event of a ReplicaSet makes the next step.
//!
//! After adopting and releasing ReplicaSets, a reconcile takes the first case that applies:
//!
//! 1. Being deleted: nothing is created or scaled. The new ReplicaSet still gets its revision, annotations and `minReadySeconds`.
//! 2. Paused, or `replicas` changed: the ReplicaSets are scaled in proportion, and the rollout does not advance.
//! 3. `Recreate`: the old ReplicaSets are scaled to zero, and the new one grows only after their pods have terminated.
//! 4. `RollingUpdate`: the new ReplicaSet grows, or else the old ones shrink.
//!
//! Old ReplicaSets are pruned only when the rollout is complete or paused. If the new ReplicaSet's name belongs to a
//! foreign one, the only write is a higher `collisionCount`, since the creation could never succeed.

mod proportion;
mod revision;
mod rollout;
mod status;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use xebec_cached_pod::CachedPod;

pub use revision::{DESIRED_REPLICAS, MAX_REPLICAS, REVISION, template_hash};
use rollout::Rollout;
pub(crate) use rollout::resolve_percent;

use crate::{Failure, action::Action, claim::claim, meta};
use xebec_api::typed::selector;

/// What a Deployment's reconciliation sees.
#[derive(Debug)]
pub struct Observed {
    /// The Deployment to reconcile, as cached.
    pub deployment: Arc<Deployment>,
    /// ReplicaSets in its namespace that it controls, and orphans.
    pub replica_sets: Vec<Arc<ReplicaSet>>,
    /// Pods of those ReplicaSets, which `Recreate` waits for.
    pub pods: Vec<Arc<CachedPod>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// One step of a rollout. It counts a collision instead of creating a ReplicaSet whose name `is_foreign`: it belongs to one
/// that the Deployment does not control.
#[must_use]
pub fn reconcile(observed: &Observed, is_foreign: impl Fn(&str) -> bool) -> Vec<Action> {
    let actions = step(observed);
    if !actions.iter().any(|action| matches!(action, Action::Create { target, .. } if is_foreign(&target.name))) {
        return actions;
    }

    let mut next = observed.deployment.status.clone().unwrap_or_default();
    next.collision_count = Some(next.collision_count.unwrap_or(0).saturating_add(1));
    vec![status::write(&observed.deployment, &next)]
}

fn step(observed: &Observed) -> Vec<Action> {
    let deployment = &*observed.deployment;
    let Some(spec) = &deployment.spec else { return Vec::new() };
    if selector::is_empty(&spec.selector) {
        return Vec::new();
    }

    let claimed = claim(deployment, &spec.selector, observed.replica_sets.iter().cloned());
    let mut rollout = Rollout::new(observed, spec, &claimed.owned);
    rollout.actions = claimed.actions;
    if meta::is_deleting(deployment) {
        rollout.settle_revisions(false);
        return rollout.finish_with_counts_only();
    }

    rollout.note_pause();
    if spec.paused == Some(true) || rollout.is_scaling() {
        rollout.settle_revisions(false);
        rollout.scale_in_proportion();
        if spec.paused == Some(true) {
            rollout.remove_old_history();
        } else if rollout.changes_revision() {
            // Counts that are written alone would hide this progress, and leave the abandoned rollout's condition.
            return rollout.finish();
        }
        return rollout.finish_with_counts_only();
    }

    if waits_for_pods(&observed.deployment) {
        replace_at_once(&mut rollout, &observed.pods);
    } else {
        replace_gradually(&mut rollout);
    }
    rollout.finish()
}

/// `strategy: RollingUpdate`.
fn replace_gradually(rollout: &mut Rollout<'_>) {
    rollout.settle_revisions(true);
    if rollout.grow_new() || rollout.shrink_old() {
        return;
    }
    if rollout.was_complete() {
        rollout.remove_old_history();
    }
}

/// Whether its strategy is `Recreate`, the only one that reads [`Observed::pods`].
#[must_use]
pub fn waits_for_pods(deployment: &Deployment) -> bool {
    let strategy = deployment.spec.as_ref().and_then(|spec| spec.strategy.as_ref());
    strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("Recreate"))
}

/// `strategy: Recreate`: the new ReplicaSet is scaled up only after all old pods have terminated.
fn replace_at_once(rollout: &mut Rollout<'_>, all: &[Arc<CachedPod>]) {
    rollout.settle_revisions(false);
    if rollout.stop_old() {
        return;
    }

    let new = rollout.new_uid().map(str::to_owned);
    let old_runs = all.iter().any(|pod| {
        // A terminating pod keeps its owner when it is relabelled.
        !pod.is_terminated()
            && selector::matches(&rollout.spec.selector, pod.metadata.labels.as_ref())
            && meta::controller_of(&pod.metadata)
                .is_some_and(|owner| rollout.owns(&owner.uid) && Some(&owner.uid) != new.as_ref())
    });
    if old_runs || rollout.counts_old_pods() {
        return;
    }

    rollout.settle_revisions(true);
    if !rollout.grow_new() && rollout.was_complete() {
        rollout.remove_old_history();
    }
}

#[cfg(test)]
mod tests;
