//! As many pods as a Job still needs, no more.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EnvVar, Pod};

use super::{
    INDEX, Observed, TRACKING,
    counts::{INDEX_FAILURES, PodCounts, ended_at, failures_before},
    index_of,
    policy::{self, PolicyAction},
    untrack,
};
use crate::{action::Action, batch::Batch, meta, pods, replicaset::count};

/// First pause after a failed pod; it doubles with each failure.
const BACKOFF_SECONDS_MIN: i64 = 10;
/// Longest pause after a failed pod.
const BACKOFF_SECONDS_MAX: i64 = 600;

impl PodCounts<'_> {
    /// Starts what is missing, after a pause where pods failed, and ends what is too much.
    pub(super) fn run(&self, observed: &Observed, active: &[Arc<Pod>]) -> Vec<Action> {
        let parallelism = self.spec.parallelism.unwrap_or(1);
        let remaining = match self.spec.completions {
            Some(wanted) => {
                wanted.saturating_sub(self.all_succeeded()).saturating_sub(self.failed_indexes.count()).max(0)
            }
            None if self.all_succeeded() > 0 => count(active.len()),
            None => parallelism,
        };
        let want = usize::try_from(parallelism.min(remaining)).unwrap_or(0);
        let mut actions: Vec<Action> = self.deadline(observed).into_iter().collect();
        // Lowering `completions` of an Indexed Job removes its highest indexes, whichever pods are ready.
        let is_out_of_range = |pod: &&Arc<Pod>| {
            self.is_indexed() && index_of(pod).is_some_and(|index| index >= self.spec.completions.unwrap_or(0))
        };
        let out_of_range: Vec<Arc<Pod>> = active.iter().filter(is_out_of_range).cloned().collect();
        if !out_of_range.is_empty() {
            actions.extend(delete_excess(&out_of_range));
            return actions;
        }
        if active.len() > want {
            let mut surplus = active.to_vec();
            pods::rank_for_deletion(&mut surplus, observed.now, |_| 0);
            actions.extend(delete_excess(&surplus[..active.len() - want]));
            return actions;
        }
        let missing = want.saturating_sub(active.len() + self.held_by_ending());
        if missing == 0 {
            return actions;
        }
        if self.spec.backoff_limit_per_index.is_none() {
            let (failures, last) = self.failures_in_a_row();
            if let Some(after) = pause(observed.now, failures, last) {
                actions.push(Action::Wake { after });
                return actions;
            }
        }
        if self.is_indexed() {
            actions.extend(self.next_indexes(observed, active, missing));
        } else {
            actions.extend(Batch::first_of((0..missing).map(|_| Action::create(&self.pod()))));
        }
        actions
    }

    fn deadline(&self, observed: &Observed) -> Option<Action> {
        let start = self.job.status.as_ref()?.start_time.as_ref()?;
        let end = meta::after_seconds(start.0, self.spec.active_deadline_seconds?);
        meta::until(observed.now, end).map(|after| Action::Wake { after })
    }

    /// Terminating pods that are replaced only once they have terminated.
    fn held_by_ending(&self) -> usize {
        let going = |pod: &&Arc<Pod>| meta::is_deleting(&***pod) && !pods::is_terminated(pod);
        if self.waits_for_ends() { self.owned.iter().filter(going).count() } else { 0 }
    }

    fn next_indexes(&self, observed: &Observed, active: &[Arc<Pod>], missing: usize) -> Vec<Action> {
        let going = self.owned.iter().filter(|pod| self.waits_for_ends() && !pods::is_terminated(pod));
        let mut taken = self.completed.union(&self.failed_indexes);
        taken.extend(active.iter().chain(going).filter_map(|pod| index_of(pod)));

        let mut wake: Option<Duration> = None;
        let due = taken.missing(self.spec.completions.unwrap_or(0)).filter(|index| {
            let left = self.index_pause(*index, observed.now);
            wake = wake.into_iter().chain(left).min();
            left.is_none()
        });
        let mut actions = Batch::first_of(due.take(missing).map(|index| Action::create(&self.indexed_pod(index))));
        actions.extend(wake.map(|after| Action::Wake { after }));
        actions
    }

    /// Indexes that fail on their own also wait on their own.
    fn index_pause(&self, index: i32, now: Timestamp) -> Option<Duration> {
        self.spec.backoff_limit_per_index?;
        let last = self.last_failed(index)?;
        pause(now, u32::try_from(failures_before(last)).unwrap_or(0) + 1, Some(ended_at(last)))
    }

    fn pod(&self) -> Pod {
        let mut pod = pods::from_template(&self.spec.template, self.job);
        pod.metadata.finalizers.get_or_insert_default().push(TRACKING.to_owned());
        pod
    }

    fn indexed_pod(&self, index: i32) -> Pod {
        let (mut pod, name) = (self.pod(), meta::name(self.job));
        pod.metadata.generate_name = Some(format!("{name}-{index}-"));
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(INDEX.to_owned(), index.to_string());
        if self.spec.backoff_limit_per_index.is_some() {
            let failures = self.last_failed(index).map_or(0, |last| {
                let ignored = policy::evaluate(self.spec.pod_failure_policy.as_ref(), last) == PolicyAction::Ignore;
                failures_before(last).saturating_add(i32::from(!ignored))
            });
            annotations.insert(INDEX_FAILURES.to_owned(), failures.to_string());
        }
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(INDEX.to_owned(), index.to_string());
        let body = pod.spec.get_or_insert_default();
        body.hostname = Some(format!("{name}-{index}"));
        let variable =
            EnvVar { name: "JOB_COMPLETION_INDEX".to_owned(), value: Some(index.to_string()), value_from: None };
        for container in body.containers.iter_mut().chain(body.init_containers.iter_mut().flatten()) {
            let env = container.env.get_or_insert_default();
            if !env.iter().any(|have| have.name == variable.name) {
                env.push(variable.clone());
            }
        }
        pod
    }
}

/// Ends pods that are not needed. Without their finalizer they do not count as failed.
pub(super) fn delete_excess(pods: &[Arc<Pod>]) -> impl Iterator<Item = Action> {
    pods.iter().map(untrack).chain(pods.iter().map(|pod| Action::delete(&**pod)))
}

/// What is left of the pause after the last of so many failures.
fn pause(now: Timestamp, failures: u32, last: Option<Timestamp>) -> Option<Duration> {
    let doublings = failures.checked_sub(1)?;
    let factor = 1_i64.checked_shl(doublings).filter(|factor| *factor > 0).unwrap_or(i64::MAX);
    let seconds = BACKOFF_SECONDS_MIN.saturating_mul(factor).min(BACKOFF_SECONDS_MAX);
    meta::until(now, meta::after_seconds(last?, seconds))
}
