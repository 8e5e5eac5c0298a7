//! A Job's finished pods, each counted exactly once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::batch::v1::{Job, JobSpec, UncountedTerminatedPods};
use xebec_api::typed::enums::PodPhase;
use xebec_cached_pod::CachedPod;

use super::{
    INDEX,
    backoff::ended_at,
    end::End,
    indexes::Indexes,
    is_tracked,
    policy::{self, PolicyAction},
};
use crate::{meta, pods};

/// How often pods of an index have failed before this one.
pub(crate) const INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// The same for failures that the `podFailurePolicy` ignores.
pub(super) const INDEX_IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// UIDs in `status.uncountedTerminatedPods` (upstream's `MaxUncountedPods`).
const UNCOUNTED_MAX: usize = 500;

/// The counters of a Job's next status.
pub(super) struct PodCounts<'a> {
    pub(super) job: &'a Job,
    pub(super) spec: &'a JobSpec,
    pub(super) owned: &'a [Arc<CachedPod>],
    /// Pods whose finalizer has been removed.
    pub(super) succeeded: i32,
    pub(super) failed: i32,
    /// Finished pods that still have their finalizer.
    tracked_succeeded: i32,
    tracked_failed: i32,
    pub(super) uncounted: UncountedTerminatedPods,
    /// The UIDs in `uncounted`.
    pub(super) recorded: BTreeSet<String>,
    pub(super) completed: Indexes,
    pub(super) failed_indexes: Indexes,
    /// With `backoffLimitPerIndex`: the failed pod of each index that is kept until a replacement has its failure count.
    pub(super) unreplaced: BTreeMap<i32, &'a Arc<CachedPod>>,
    pub(super) to_untrack: Vec<&'a Arc<CachedPod>>,
}

impl<'a> PodCounts<'a> {
    pub(super) fn of(job: &'a Job, spec: &'a JobSpec, owned: &'a [Arc<CachedPod>]) -> Self {
        let status = job.status.clone().unwrap_or_default();
        let indexes = |text: Option<&str>| Indexes::parse(text.unwrap_or_default(), spec.completions.unwrap_or(0));
        let mut counts = Self {
            job,
            spec,
            owned,
            succeeded: status.succeeded.unwrap_or(0),
            failed: status.failed.unwrap_or(0),
            tracked_succeeded: 0,
            tracked_failed: 0,
            uncounted: UncountedTerminatedPods::default(),
            recorded: BTreeSet::new(),
            completed: indexes(status.completed_indexes.as_deref()),
            failed_indexes: indexes(status.failed_indexes.as_deref()),
            unreplaced: BTreeMap::new(),
            to_untrack: Vec::new(),
        };

        counts.count_recorded(status.uncounted_terminated_pods.unwrap_or_default());
        for pod in owned.iter().filter(|pod| is_tracked(pod)) {
            counts.count_new(pod);
        }

        if counts.is_indexed() {
            counts.succeeded = counts.completed.count();
        }
        if spec.backoff_limit_per_index.is_some() {
            counts.unreplaced = counts.find_unreplaced();
        }
        counts
    }

    /// Moves the pods that have lost their finalizer from `uncountedTerminatedPods` to the counters.
    fn count_recorded(&mut self, stored: UncountedTerminatedPods) {
        let owned = self.owned;
        let tracked: BTreeSet<&str> = owned.iter().filter(|pod| is_tracked(pod)).map(|pod| meta::uid(&**pod)).collect();

        for (uids, counter, still_tracked, uncounted) in [
            (stored.succeeded, &mut self.succeeded, &mut self.tracked_succeeded, &mut self.uncounted.succeeded),
            (stored.failed, &mut self.failed, &mut self.tracked_failed, &mut self.uncounted.failed),
        ] {
            for uid in uids.into_iter().flatten() {
                if tracked.contains(uid.as_str()) {
                    *still_tracked += 1;
                    uncounted.get_or_insert_default().push(uid.clone());
                    self.recorded.insert(uid);
                } else {
                    *counter = counter.saturating_add(1);
                }
            }
        }
    }

    fn count_new(&mut self, pod: &CachedPod) {
        if !self.is_new(pod) {
            return;
        }

        // The API rejects an index that is in both sets.
        let index = self.index_of(pod).filter(|index| !self.is_finished(*index));
        if pod.status.phase == Some(PodPhase::Succeeded) {
            self.tracked_succeeded += 1;
            self.completed.extend(index);
        } else if self.has_failed(pod) && self.verdict(pod) != PolicyAction::Ignore {
            self.tracked_failed += 1;
            let limit = self.spec.backoff_limit_per_index;
            let is_last_attempt = limit.is_some_and(|limit| annotated_count(pod, INDEX_FAILURES) >= limit);
            if is_last_attempt || self.verdict(pod) == PolicyAction::FailIndex {
                self.failed_indexes.extend(index);
            }
        }
    }

    fn find_unreplaced(&self) -> BTreeMap<i32, &'a Arc<CachedPod>> {
        let owned = self.owned;
        let active: BTreeSet<i32> =
            owned.iter().filter(|pod| pods::is_active(pod)).filter_map(|pod| self.index_of(pod)).collect();
        let mut failed: Vec<_> = owned.iter().filter(|pod| is_tracked(pod) && self.has_failed(pod)).collect();
        failed.sort_by_cached_key(|pod| (earlier_attempts(pod), ended_at(pod)));

        let mut last = BTreeMap::new();
        for pod in failed {
            if let Some(index) = self.index_of(pod)
                && !active.contains(&index)
                && !self.is_finished(index)
            {
                last.insert(index, pod);
            }
        }
        last
    }

    /// Chooses the pods that lose their finalizer, and records those that count in `uncountedTerminatedPods`. A pod that
    /// still runs counts as failed when its Job fails, and not at all when its Job succeeds or is deleted.
    pub(super) fn record(&mut self, end: Option<&End>) {
        let releases_all = end.is_some() || meta::is_deleting(self.job);
        let owned = self.owned;
        for pod in owned.iter().filter(|pod| is_tracked(pod)) {
            let succeeded = pod.status.phase == Some(PodPhase::Succeeded);
            let failed = !succeeded && (self.has_failed(pod) || end.is_some_and(|end| end.failed));
            let unreplaced = self.index_of(pod).and_then(|index| self.unreplaced.get(&index));
            let is_kept = unreplaced.is_some_and(|last| last.metadata.uid == pod.metadata.uid);
            let is_released = releases_all || succeeded || failed && !is_kept;
            if !is_released {
                continue;
            }

            // The successes of an Indexed Job are recorded in `completedIndexes`.
            let counts =
                if succeeded { !self.is_indexed() } else { failed && self.verdict(pod) != PolicyAction::Ignore };
            if counts && self.is_new(pod) {
                if self.recorded.len() >= UNCOUNTED_MAX {
                    continue;
                }
                let uids = if succeeded { &mut self.uncounted.succeeded } else { &mut self.uncounted.failed };
                uids.get_or_insert_default().push(meta::uid(&**pod).to_owned());
                self.recorded.insert(meta::uid(&**pod).to_owned());
            }
            self.to_untrack.push(pod);
        }
    }

    /// Whether a tracked pod has yet to be recorded. In an Indexed Job, a pod without a valid index never is.
    fn is_new(&self, pod: &CachedPod) -> bool {
        !self.recorded.contains(meta::uid(pod)) && (!self.is_indexed() || self.index_of(pod).is_some())
    }

    fn is_finished(&self, index: i32) -> bool {
        self.completed.contains(index) || self.failed_indexes.contains(index)
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// The pod's completion index, if the Job has that index.
    pub(super) fn index_of(&self, pod: &CachedPod) -> Option<i32> {
        let index: i32 = meta::annotation(pod, INDEX)?.parse().ok()?;
        (self.is_indexed() && (0..self.spec.completions?).contains(&index)).then_some(index)
    }

    /// Whether a pod is replaced only when it has terminated, not as soon as it is being deleted.
    pub(super) fn waits_for_ends(&self) -> bool {
        self.spec.pod_replacement_policy.as_deref() == Some("Failed") || self.spec.pod_failure_policy.is_some()
    }

    /// A deleted pod counts at once where it is replaced at once: it may never get to report its end.
    /// One that is deleted with its Job does not, even if the garbage collector reaches it before its finalizer is removed.
    pub(super) fn has_failed(&self, pod: &CachedPod) -> bool {
        let gone = meta::is_deleting(pod) && !self.waits_for_ends() && !meta::is_deleting(self.job);
        pod.status.phase == Some(PodPhase::Failed) || gone && pod.status.phase != Some(PodPhase::Succeeded)
    }

    pub(super) fn verdict(&self, pod: &CachedPod) -> PolicyAction {
        policy::evaluate(self.spec.pod_failure_policy.as_ref(), pod)
    }

    pub(super) fn all_succeeded(&self) -> i32 {
        if self.is_indexed() { self.succeeded } else { self.succeeded.saturating_add(self.tracked_succeeded) }
    }

    pub(super) fn all_failed(&self) -> i32 {
        self.failed.saturating_add(self.tracked_failed)
    }
}

/// The count in an annotation; 0 if it is missing or invalid.
pub(super) fn annotated_count(pod: &CachedPod, annotation: &str) -> i32 {
    meta::annotation(pod, annotation).and_then(|count| count.parse::<i32>().ok()).unwrap_or(0).max(0)
}

/// How many pods of the same index failed before this one, ignored failures included.
pub(super) fn earlier_attempts(pod: &CachedPod) -> usize {
    let attempts = annotated_count(pod, INDEX_FAILURES).saturating_add(annotated_count(pod, INDEX_IGNORED_FAILURES));
    usize::try_from(attempts).unwrap_or(0)
}
