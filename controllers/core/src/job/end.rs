//! Whether a Job has finished, and its final status.

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};
use xebec_api::typed::enums::{ConditionStatus, JobConditionType, PodPhase, RestartPolicy};
use xebec_cached_pod::CachedPod;

use super::{
    Observed,
    counts::PodCounts,
    policy::{self, PolicyAction},
};
use crate::{action::Action, meta, pods, replicaset::count};

/// `backoffLimit` of a Job that sets none.
const BACKOFF_LIMIT: i32 = 6;

/// The way a Job ends.
pub(super) struct End {
    pub(super) failed: bool,
    reason: String,
    message: String,
}

impl End {
    fn new(failed: bool, reason: &str, message: impl Into<String>) -> Self {
        Self { failed, reason: reason.to_owned(), message: message.into() }
    }
}

impl PodCounts<'_> {
    pub(super) fn end(&self, observed: &Observed, active: &[Arc<CachedPod>]) -> Option<End> {
        self.decided().or_else(|| self.failure(observed)).or_else(|| self.success(active))
    }

    /// The outcome that an earlier reconcile recorded. Pods that terminated since then do not change it.
    fn decided(&self) -> Option<End> {
        let conditions = self.job.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.filter(|condition| ConditionStatus::True.is(&condition.status)).find_map(|condition| {
            let failed = match JobConditionType::parse(&condition.type_)? {
                JobConditionType::FailureTarget => true,
                JobConditionType::SuccessCriteriaMet => false,
                _ => return None,
            };
            let text = |field: &Option<String>| field.clone().unwrap_or_default();
            Some(End { failed, reason: text(&condition.reason), message: text(&condition.message) })
        })
    }

    fn failure(&self, observed: &Observed) -> Option<End> {
        let spec = self.spec;
        let failed = self.owned.iter().filter(|pod| self.has_failed(pod));
        for pod in failed {
            if let PolicyAction::FailJob(message) = self.verdict(pod) {
                return Some(End::new(true, "PodFailurePolicy", message));
            }
        }

        let limit = spec.backoff_limit.unwrap_or(BACKOFF_LIMIT);
        if self.all_failed() > limit || self.restarted_too_often(limit) {
            return Some(End::new(true, "BackoffLimitExceeded", "Job has reached the specified backoff limit"));
        }
        if self.is_past_deadline(observed) {
            return Some(End::new(true, "DeadlineExceeded", "Job was active longer than specified deadline"));
        }

        let failed = self.failed_indexes.count();
        if spec.max_failed_indexes.is_some_and(|most| failed > most) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(End::new(true, "MaxFailedIndexesExceeded", message));
        }
        let over = failed > 0 && failed.saturating_add(self.all_succeeded()) >= spec.completions.unwrap_or(0);
        over.then(|| End::new(true, "FailedIndexes", "Job has failed indexes"))
    }

    fn is_past_deadline(&self, observed: &Observed) -> bool {
        // The start time of a Job that resumes is about to be reset.
        if self.is_suspended() || is_suspended(self.job.status.as_ref()) {
            return false;
        }

        let started = self.job.status.as_ref().and_then(|status| status.start_time.as_ref());
        let started = started.map_or(observed.now, |time| time.0);
        self.spec.active_deadline_seconds.is_some_and(|seconds| meta::after_seconds(started, seconds) <= observed.now)
    }

    /// Containers that restart in place fail without their pod failing.
    fn restarted_too_often(&self, limit: i32) -> bool {
        let policy = self.spec.template.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
        if policy.and_then(RestartPolicy::parse) != Some(RestartPolicy::OnFailure) {
            return false;
        }

        let running =
            self.owned.iter().filter(|pod| matches!(pod.status.phase, Some(PodPhase::Pending | PodPhase::Running)));
        let containers = running.flat_map(|pod| pod.status.containers.iter().chain(&pod.status.init_containers));
        let restarts: i32 = containers.map(|container| container.restart_count).fold(0, i32::saturating_add);
        restarts > 0 && restarts >= limit
    }

    fn success(&self, active: &[Arc<CachedPod>]) -> Option<End> {
        if let Some(message) = policy::success(self.spec, &self.completed) {
            return Some(End::new(false, "SuccessPolicy", message));
        }
        let done = match self.spec.completions {
            Some(wanted) => self.all_succeeded() >= wanted,
            // A work queue is done when one pod succeeded and no other runs.
            None => self.all_succeeded() > 0 && (active.is_empty() || self.is_suspended()),
        };
        done.then(|| End::new(false, "CompletionsReached", "Reached expected number of succeeded pods"))
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    pub(super) fn status(&self, observed: &Observed, end: Option<&End>, active: &[Arc<CachedPod>]) -> JobStatus {
        let before = self.job.status.clone().unwrap_or_default();
        let now = meta::wire_time(observed.now);
        let positive = |n: i32| Some(n).filter(|n| *n > 0);

        let mut conditions = before.conditions.unwrap_or_default();
        let mut set = |kind: JobConditionType, status: &str, reason: &str, message: &str| {
            if conditions.iter().any(|c| kind.is(&c.type_) && c.status == status) {
                return;
            }
            conditions.retain(|c| !kind.is(&c.type_));
            conditions.push(JobCondition {
                type_: kind.to_string(),
                status: status.to_owned(),
                reason: Some(reason.to_owned()),
                message: Some(message.to_owned()),
                last_probe_time: Some(now.clone()),
                last_transition_time: Some(now.clone()),
            });
        };

        let going = self.owned.iter().filter(|pod| meta::is_deleting(&***pod) && !pod.is_terminated()).count();
        // The terminal condition is set only when every terminated pod is counted and none is running.
        let settled = self.recorded.is_empty() && self.to_untrack.is_empty() && active.is_empty() && going == 0;

        let mut completion_time = before.completion_time;
        let mut start_time = before.start_time;
        let is_deleting = meta::is_deleting(self.job);
        let resumes = !self.is_suspended() && is_suspended(self.job.status.as_ref());
        if let Some(end) = end {
            let (early, last) = if end.failed {
                (JobConditionType::FailureTarget, JobConditionType::Failed)
            } else {
                (JobConditionType::SuccessCriteriaMet, JobConditionType::Complete)
            };
            set(early, "True", &end.reason, &end.message);
            if settled {
                set(last, "True", &end.reason, &end.message);
                if !end.failed {
                    completion_time = completion_time.or(Some(now.clone()));
                }
            }
        } else if self.is_suspended() && !is_deleting {
            set(JobConditionType::Suspended, "True", "JobSuspended", "Job suspended");
            if observed.may_be_moved && super::is_being_suspended(self.job) {
                start_time = None;
            }
        } else if resumes && !is_deleting {
            set(JobConditionType::Suspended, "False", "JobResumed", "Job resumed");
            start_time = Some(now.clone());
        }
        if !self.is_suspended() && start_time.is_none() {
            start_time = Some(now);
        }

        let ready = active.iter().filter(|pod| pods::is_ready(pod)).count();
        let per_index = self.spec.backoff_limit_per_index.is_some();
        JobStatus {
            active: positive(count(active.len())),
            ready: Some(count(ready)),
            terminating: Some(count(going)),
            succeeded: positive(self.succeeded),
            failed: positive(self.failed),
            completed_indexes: Some(self.completed.to_string()).filter(|text| !text.is_empty()),
            failed_indexes: per_index.then(|| self.failed_indexes.to_string()),
            conditions: Some(conditions).filter(|conditions| !conditions.is_empty()),
            completion_time,
            start_time,
            uncounted_terminated_pods: Some(self.uncounted.clone()),
        }
    }
}

pub(super) fn is_suspended(status: Option<&JobStatus>) -> bool {
    let conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| {
        JobConditionType::Suspended.is(&condition.type_) && ConditionStatus::True.is(&condition.status)
    })
}

/// The Events for the change from the current status to the next.
pub(super) fn events(job: &Job, next: &JobStatus) -> Option<Action> {
    match (is_suspended(job.status.as_ref()), is_suspended(Some(next))) {
        (false, true) => return Some(Action::normal(job, "Suspended", "Job suspended".to_owned())),
        (true, false) => return Some(Action::normal(job, "Resumed", "Job resumed".to_owned())),
        _ => {}
    }

    let mut conditions = next.conditions.iter().flatten();
    let last = conditions.find(|c| JobConditionType::parse(&c.type_).is_some_and(JobConditionType::is_terminal))?;
    if JobConditionType::Complete.is(&last.type_) {
        return Some(Action::normal(job, "Completed", "Job completed".to_owned()));
    }

    let reason = match last.reason.as_deref() {
        Some("PodFailurePolicy") => "PodFailurePolicy",
        Some("DeadlineExceeded") => "DeadlineExceeded",
        Some("MaxFailedIndexesExceeded") => "MaxFailedIndexesExceeded",
        Some("FailedIndexes") => "FailedIndexes",
        _ => "BackoffLimitExceeded",
    };
    Some(Action::warning(job, reason, last.message.clone().unwrap_or_default()))
}
