//! As many pods as a Job still needs, no more.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use xebec_cached_pod::CachedPod;

use super::{
    INDEX, Observed, TRACKING,
    backoff::{self, Backoff},
    counts::{INDEX_FAILURES, INDEX_IGNORED_FAILURES, PodCounts, annotated_count, earlier_attempts},
    policy::PolicyAction,
};
use crate::{action::Action, batch::Batch, meta, pods, replicaset::count};

/// The length at which the API server cuts a `generateName`.
const NAME_PREFIX_BYTES_MAX: usize = 58;

impl PodCounts<'_> {
    /// Deletes excess pods, or creates the missing ones once the back-off has passed.
    pub(super) fn run(&self, observed: &Observed, active: &[Arc<CachedPod>], backoff: &Backoff) -> Vec<Action> {
        if self.is_suspended() {
            return self.delete_excess(active, 0);
        }

        let parallelism = self.spec.parallelism.unwrap_or(1);
        let wanted = match self.spec.completions {
            Some(completions) => completions.saturating_sub(self.all_succeeded()).min(parallelism),
            // After a work queue's first success, its other pods finish and none is added.
            None if self.all_succeeded() > 0 => count(active.len()),
            None => parallelism,
        };
        let wanted = usize::try_from(wanted).unwrap_or(0);

        let mut actions: Vec<Action> = self.deadline(observed).into_iter().collect();
        let deletions = self.delete_excess(active, wanted);
        let missing = wanted.saturating_sub(active.len() + self.held_by_ending());
        if missing == 0 || !deletions.is_empty() {
            actions.extend(deletions);
            return actions;
        }

        if self.spec.backoff_limit_per_index.is_none()
            && let Some(after) = backoff.remaining(observed.now)
        {
            actions.push(Action::Wake { after });
            return actions;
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
        let going = |pod: &&Arc<CachedPod>| meta::is_deleting(&***pod) && !pod.is_terminated();
        if self.waits_for_ends() { self.owned.iter().filter(going).count() } else { 0 }
    }

    fn next_indexes(&self, observed: &Observed, active: &[Arc<CachedPod>], missing: usize) -> Vec<Action> {
        let going = self.owned.iter().filter(|pod| self.waits_for_ends() && !pod.is_terminated());
        let mut taken = self.completed.union(&self.failed_indexes);
        taken.extend(active.iter().chain(going).filter_map(|pod| self.index_of(pod)));

        let mut wake: Option<Duration> = None;
        // An index in back-off keeps its place: no higher one starts instead.
        let due = taken.missing(self.spec.completions.unwrap_or(0)).take(missing).filter(|index| {
            let left = self.index_pause(*index, observed.now);
            wake = wake.into_iter().chain(left).min();
            left.is_none()
        });
        let mut actions = Batch::first_of(due.map(|index| Action::create(&self.indexed_pod(index))));
        actions.extend(wake.map(|after| Action::Wake { after }));
        actions
    }

    /// Indexes that fail on their own also wait on their own.
    fn index_pause(&self, index: i32, now: Timestamp) -> Option<Duration> {
        let last = self.unreplaced.get(&index)?;
        backoff::delay(now, backoff::ended_at(last), earlier_attempts(last))
    }

    fn pod(&self) -> Pod {
        let mut pod = pods::from_template(&self.spec.template, self.job);
        if !meta::has_finalizer(&pod, TRACKING) {
            pod.metadata.finalizers.get_or_insert_default().push(TRACKING.to_owned());
        }
        pod
    }

    /// The counted and the ignored failures of an index.
    fn index_failures(&self, index: i32) -> (i32, i32) {
        let Some(last) = self.unreplaced.get(&index) else { return (0, 0) };
        let counted = annotated_count(last, INDEX_FAILURES);
        let ignored = annotated_count(last, INDEX_IGNORED_FAILURES);
        match self.verdict(last) {
            PolicyAction::Ignore => (counted, ignored.saturating_add(1)),
            _ => (counted.saturating_add(1), ignored),
        }
    }

    fn indexed_pod(&self, index: i32) -> Pod {
        let mut pod = self.pod();
        let name = meta::name(self.job);
        let suffix = format!("-{index}-");
        let prefix = name.get(..NAME_PREFIX_BYTES_MAX - suffix.len()).unwrap_or(name);
        pod.metadata.generate_name = Some(format!("{prefix}{suffix}"));

        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(INDEX.to_owned(), index.to_string());
        if self.spec.backoff_limit_per_index.is_some() {
            let (counted, ignored) = self.index_failures(index);
            annotations.insert(INDEX_FAILURES.to_owned(), counted.to_string());
            if ignored > 0 {
                annotations.insert(INDEX_IGNORED_FAILURES.to_owned(), ignored.to_string());
            }
        }
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(INDEX.to_owned(), index.to_string());

        let body = pod.spec.get_or_insert_default();
        body.hostname = Some(format!("{name}-{index}"));
        let label = ObjectFieldSelector { api_version: None, field_path: format!("metadata.labels['{INDEX}']") };
        let source = EnvVarSource { field_ref: Some(label), ..EnvVarSource::default() };
        let variable = EnvVar { name: "JOB_COMPLETION_INDEX".to_owned(), value: None, value_from: Some(source) };
        for container in body.containers.iter_mut().chain(body.init_containers.iter_mut().flatten()) {
            let env = container.env.get_or_insert_default();
            if !env.iter().any(|have| have.name == variable.name) {
                env.push(variable.clone());
            }
        }
        pod
    }
}
