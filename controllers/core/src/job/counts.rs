//! What of a Job has ended so far, each pod counted exactly once.

use std::{collections::BTreeSet, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{Job, JobSpec, UncountedTerminatedPods},
    core::v1::Pod,
};

use super::{
    TRACKING, index_of,
    indexes::Indexes,
    policy::{self, PolicyAction},
};
use crate::{meta, pods, replicaset::count};

/// How often pods of an index have failed before this one.
pub(super) const INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// UIDs in `status.uncountedTerminatedPods` (upstream's `MaxUncountedPods`).
const UNCOUNTED_MAX: usize = 500;

/// Ends of pods, and what they mean.
pub(super) struct PodCounts<'a> {
    pub(super) job: &'a Job,
    pub(super) spec: &'a JobSpec,
    /// Pods of the Job.
    pub(super) owned: &'a [Arc<Pod>],
    /// Counted for good.
    pub(super) succeeded: i32,
    pub(super) failed: i32,
    /// Noted, to be counted when their finalizer is off.
    pub(super) uncounted: UncountedTerminatedPods,
    pub(super) completed: Indexes,
    pub(super) failed_indexes: Indexes,
    pub(super) to_untrack: Vec<Arc<Pod>>,
    /// The Job's outcome is known, and its pods are going.
    ending: bool,
}

impl<'a> PodCounts<'a> {
    pub(super) fn of(job: &'a Job, spec: &'a JobSpec, owned: &'a [Arc<Pod>]) -> Self {
        let status = job.status.clone().unwrap_or_default();
        let ending = status.conditions.iter().flatten().any(|condition| {
            matches!(condition.type_.as_str(), "FailureTarget" | "SuccessCriteriaMet") && condition.status == "True"
        });
        let mut counts = Self {
            job,
            spec,
            owned,
            succeeded: status.succeeded.unwrap_or(0),
            failed: status.failed.unwrap_or(0),
            uncounted: UncountedTerminatedPods::default(),
            completed: Indexes::parse(
                status.completed_indexes.as_deref().unwrap_or_default(),
                spec.completions.unwrap_or(0),
            ),
            failed_indexes: Indexes::parse(
                status.failed_indexes.as_deref().unwrap_or_default(),
                spec.completions.unwrap_or(0),
            ),
            to_untrack: Vec::new(),
            ending,
        };
        let noted = status.uncounted_terminated_pods.unwrap_or_default();
        let tracked =
            |uid: &str| owned.iter().any(|pod| meta::uid(&**pod) == uid && meta::has_finalizer(&**pod, TRACKING));
        // Those whose finalizer is off are counted for good.
        let mut known: BTreeSet<String> = BTreeSet::new();
        for uid in noted.succeeded.into_iter().flatten() {
            if tracked(&uid) {
                counts.uncounted.succeeded.get_or_insert_default().push(uid.clone());
            } else if !counts.is_indexed() {
                counts.succeeded = counts.succeeded.saturating_add(1);
            }
            known.insert(uid);
        }
        for uid in noted.failed.into_iter().flatten() {
            if tracked(&uid) {
                counts.uncounted.failed.get_or_insert_default().push(uid.clone());
            } else {
                counts.failed = counts.failed.saturating_add(1);
            }
            known.insert(uid);
        }
        for pod in owned {
            counts.note(pod, &known);
        }
        if counts.is_indexed() {
            counts.succeeded = counts.completed.count();
        }
        counts
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// Whether a pod is replaced only when it has ended for good, not as soon as it is being deleted.
    pub(super) fn waits_for_ends(&self) -> bool {
        self.spec.pod_replacement_policy.as_deref() == Some("Failed")
    }

    /// A deleted pod counts at once where it is replaced at once: it may never get to report its end.
    pub(super) fn has_failed(&self, pod: &Pod) -> bool {
        let gone = meta::is_deleting(pod) && (self.ending || !self.waits_for_ends());
        pods::phase(pod) == "Failed" || gone && pods::phase(pod) != "Succeeded"
    }

    fn note(&mut self, pod: &Arc<Pod>, known: &BTreeSet<String>) {
        let (succeeded, failed) = (pods::phase(pod) == "Succeeded", self.has_failed(pod));
        if !(succeeded || failed) || !meta::has_finalizer(&**pod, TRACKING) {
            return;
        }
        let uid = meta::uid(&**pod).to_owned();
        if !known.contains(&uid) {
            let noted = [&self.uncounted.succeeded, &self.uncounted.failed].into_iter().flatten().map(Vec::len);
            if noted.sum::<usize>() >= UNCOUNTED_MAX {
                return;
            }
            self.evaluate(pod, uid, succeeded);
        }
        if !(failed && self.is_remembered(pod)) {
            self.to_untrack.push(Arc::clone(pod));
        }
    }

    fn evaluate(&mut self, pod: &Pod, uid: String, succeeded: bool) {
        let index = index_of(pod).filter(|index| self.is_indexed() && *index < self.spec.completions.unwrap_or(0));
        if succeeded {
            self.uncounted.succeeded.get_or_insert_default().push(uid);
            self.completed.extend(index);
            return;
        }
        let verdict = policy::evaluate(self.spec.pod_failure_policy.as_ref(), pod);
        let worn_out = self.spec.backoff_limit_per_index.is_some_and(|limit| failures_before(pod) >= limit);
        if verdict == PolicyAction::FailIndex || verdict == PolicyAction::Count && worn_out {
            self.failed_indexes.extend(index.filter(|index| !self.completed.contains(*index)));
        }
        if verdict != PolicyAction::Ignore {
            self.uncounted.failed.get_or_insert_default().push(uid);
        }
    }

    /// Whether a failed pod's index failure count has yet to be copied to its replacement.
    fn is_remembered(&self, pod: &Pod) -> bool {
        let Some(index) = index_of(pod).filter(|_| self.spec.backoff_limit_per_index.is_some() && !self.ending) else {
            return false;
        };
        let replaced = self.owned.iter().any(|other| {
            index_of(other) == Some(index)
                && meta::created(&**other) >= meta::created(pod)
                && meta::uid(&**other) != meta::uid(pod)
                && !self.has_failed(other)
        });
        !replaced && !self.completed.contains(index) && !self.failed_indexes.contains(index)
    }

    /// Failures, without the pods that were taken away because they were not needed: those lose their finalizer first.
    fn failures(&self) -> impl Iterator<Item = &Arc<Pod>> {
        let counts = |pod: &&Arc<Pod>| pods::phase(pod) == "Failed" || meta::has_finalizer(&***pod, TRACKING);
        self.owned.iter().filter(|pod| self.has_failed(pod)).filter(counts)
    }

    /// The pod of an index that failed last.
    pub(super) fn last_failed(&self, index: i32) -> Option<&Arc<Pod>> {
        let failed = self.failures().filter(|pod| index_of(pod) == Some(index));
        failed.max_by_key(|pod| (failures_before(pod), meta::created(&***pod)))
    }

    pub(super) fn all_succeeded(&self) -> i32 {
        let uncounted = self.uncounted.succeeded.as_ref().map_or(0, |list| count(list.len()));
        if self.is_indexed() { self.succeeded } else { self.succeeded.saturating_add(uncounted) }
    }

    pub(super) fn all_failed(&self) -> i32 {
        self.failed.saturating_add(self.uncounted.failed.as_ref().map_or(0, |list| count(list.len())))
    }

    /// Pods that failed since the last one succeeded, and when the last of them did.
    pub(super) fn failures_in_a_row(&self) -> (u32, Option<Timestamp>) {
        let succeeded = self.owned.iter().filter(|pod| pods::phase(pod) == "Succeeded").map(|pod| ended_at(pod)).max();
        let failures = self.failures().map(|pod| ended_at(pod));
        let failures: Vec<Timestamp> = failures.filter(|at| succeeded.is_none_or(|last| *at > last)).collect();
        (u32::try_from(failures.len()).unwrap_or(u32::MAX), failures.into_iter().max())
    }
}

/// How often pods of the same index failed before this one.
pub(super) fn failures_before(pod: &Pod) -> i32 {
    meta::annotation(pod, INDEX_FAILURES).and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// When the last container ended; for a pod that does not say, when it stopped being ready, or was made.
pub(super) fn ended_at(pod: &Pod) -> Timestamp {
    let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let ends = containers.filter_map(|container| container.state.as_ref()?.terminated.as_ref()?.finished_at.clone());
    let unready = || pods::condition(pod, "Ready").and_then(|ready| ready.last_transition_time.clone());
    ends.max().or_else(unready).map_or_else(|| meta::created(pod), |time| time.0)
}
