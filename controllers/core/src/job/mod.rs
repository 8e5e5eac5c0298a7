//! Jobs: pods that run to their end, a number of times.
//!
//! Ends are counted exactly once although a pod and the Job are two objects (KEP-2307): a pod carries a finalizer, its UID
//! goes into `status.uncountedTerminatedPods`, the finalizer comes off, and only then the counter moves.
//!
//! A reconcile of an unfinished Job adopts and releases pods, and stops there if it did. Otherwise it counts finished
//! pods, decides whether the Job ends, writes the status, removes finalizers, and then creates or deletes pods. A
//! finished Job only has its pods' finalizers removed, and is deleted after `ttlSecondsAfterFinished`.
//!
//! - The status is written before a finalizer is removed, or the pod could vanish uncounted.
//! - An adoption adds the finalizer in the same patch, for the same reason.
//! - Pods are created and deleted last, since that may fail; but first after a rejected update, which must not stall
//!   them.
//! - A Job whose `managedBy` names another controller gets only the TTL.

mod backoff;
mod counts;
mod end;
mod excess;
mod indexes;
mod policy;
#[cfg(test)]
mod rules_tests;
mod start;

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec};
use serde_json::json;
use xebec_api::typed::enums::{ConditionStatus, JobConditionType};
use xebec_cached_pod::CachedPod;

pub(crate) use self::counts::INDEX_FAILURES;
use crate::{
    Failure,
    action::{Action, DeleteOptions, Propagation, Target},
    claim::{Claim, claim},
    meta, pods, protection,
};
pub use backoff::Backoff;
use counts::PodCounts;

const TRACKING: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// What is seen of one Job.
#[derive(Debug)]
pub struct Observed {
    /// The Job to reconcile, as cached.
    pub job: Arc<Job>,
    /// Pods in its namespace that it controls, and orphans.
    pub pods: Vec<Arc<CachedPod>>,
    /// Whether `MutableSchedulingDirectivesForSuspendedJobs` is on. It matters only while [`is_being_suspended`].
    pub may_be_moved: bool,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Counts what ended, decides whether the Job has, and keeps as many pods running as are still needed. The caller keeps
/// `backoff`, so that it outlasts the failed pods.
#[must_use]
pub fn reconcile(observed: &Observed, backoff: &mut Backoff) -> Vec<Action> {
    let job = &*observed.job;
    let Some(spec) = &job.spec else { return Vec::new() };
    let Some(selector) = &spec.selector else { return Vec::new() };
    if is_managed_elsewhere(job) {
        // The TTL applies whichever controller ran the Job.
        return time_to_live(observed, spec).into_iter().collect();
    }
    if ended(job).is_some() {
        let controlled = observed.pods.iter().filter(|pod| meta::is_controlled_by(&***pod, job));
        return controlled.filter_map(|pod| untrack(pod)).chain(time_to_live(observed, spec)).collect();
    }

    let claimed = claim(job, selector, observed.pods.iter().cloned());
    if !claimed.actions.is_empty() {
        // The pods' watch events bring the key back.
        return track_adopted(claimed);
    }

    let active: Vec<Arc<CachedPod>> = claimed.owned.iter().filter(|pod| pods::is_active(pod)).cloned().collect();
    let mut counts = PodCounts::of(job, spec, &claimed.owned);
    let end = counts.end(observed, &active);
    counts.record(end.as_ref());
    backoff.observe(&counts);

    let mut actions = Vec::new();
    let status = counts.status(observed, end.as_ref(), &active);
    if job.status.as_ref() != Some(&status) {
        let event = end::events(job, &status);
        actions.push(Action::update_status(&Job { status: Some(status), ..job.clone() }));
        actions.extend(event);
    }
    actions.extend(counts.to_untrack.iter().filter_map(|pod| untrack(pod)));

    let pod_actions: Vec<Action> = if end.is_some() {
        active.iter().flat_map(|pod| delete(job, pod)).collect()
    } else if meta::is_deleting(job) {
        Vec::new()
    } else {
        counts.run(observed, &active, backoff).into_iter().collect()
    };

    // Pods are started and stopped last, since that may fail; but first if counting was rejected, which they do not depend on.
    let is_counting_rejected = observed.failure.as_ref().is_some_and(|failure| failure.reason == "FailedUpdate");
    let position = if is_counting_rejected { 0 } else { actions.len() };
    actions.splice(position..position, pod_actions);
    actions
}

/// The claim's actions. Each adoption also adds the finalizer, without which the pod would not be counted.
fn track_adopted(mut claimed: Claim<CachedPod>) -> Vec<Action> {
    let untracked = claimed.owned.iter().filter(|pod| !is_tracked(pod));
    let untracked: BTreeMap<&str, &Arc<CachedPod>> = untracked.map(|pod| (meta::name(&**pod), pod)).collect();

    for action in &mut claimed.actions {
        if let Action::Patch { target, body, .. } = action
            && let Some(pod) = untracked.get(target.name.as_str())
        {
            let mut finalizers = pod.metadata.finalizers.clone().unwrap_or_default();
            finalizers.push(TRACKING.to_owned());
            body["metadata"]["finalizers"] = json!(finalizers);
        }
    }
    claimed.actions
}

/// When and how the Job ended, if it has.
#[must_use]
pub fn ended(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().find(|c| {
        JobConditionType::parse(&c.type_).is_some_and(JobConditionType::is_terminal)
            && ConditionStatus::True.is(&c.status)
    })
}

/// Whether a Job that has started is to be suspended, and its status does not say so yet.
#[must_use]
pub fn is_being_suspended(job: &Job) -> bool {
    job.spec.as_ref().is_some_and(|spec| spec.suspend == Some(true))
        && job.status.as_ref().is_some_and(|status| status.start_time.is_some())
        && !end::is_suspended(job.status.as_ref())
}

fn is_managed_elsewhere(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_some_and(|manager| manager != "kubernetes.io/job-controller")
}

/// Whether the pod has the finalizer that keeps it until its Job has counted it.
#[must_use]
pub fn is_tracked(pod: &CachedPod) -> bool {
    meta::has_finalizer(pod, TRACKING)
}

/// Removes the finalizer from pods that no Job will count: they were orphaned or released, or their Job is gone. `job`
/// is the Job with the name in their owner reference.
#[must_use]
pub fn release<'p>(job: Option<&Job>, pods: impl IntoIterator<Item = &'p Arc<CachedPod>>) -> Vec<Action> {
    let is_orphan = |pod: &&Arc<CachedPod>| job.is_none_or(|job| !meta::is_controlled_by(&***pod, job));
    pods.into_iter().filter(is_orphan).filter_map(|pod| untrack(pod)).collect()
}

fn untrack(pod: &CachedPod) -> Option<Action> {
    is_tracked(pod).then(|| protection::set_finalizer(pod, TRACKING, false))
}

fn delete(job: &Job, pod: &CachedPod) -> [Action; 2] {
    [Action::delete(pod), Action::normal(job, "SuccessfulDelete", format!("Deleted pod: {}", meta::name(pod)))]
}

fn time_to_live(observed: &Observed, spec: &JobSpec) -> Option<Action> {
    if meta::is_deleting(&*observed.job) {
        return None;
    }

    let seconds = spec.ttl_seconds_after_finished?;
    let at = ended(&observed.job)?.last_transition_time.as_ref()?.0;
    let end = meta::after_seconds(at, i64::from(seconds));
    Some(match meta::until(observed.now, end) {
        Some(after) => Action::Wake { after },
        None => Action::Delete {
            target: Target::of(&*observed.job),
            options: DeleteOptions {
                uid: observed.job.metadata.uid.clone(),
                resource_version: observed.job.metadata.resource_version.clone(),
                propagation: Some(Propagation::Foreground),
                grace_period_seconds: None,
            },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a Job against a list of pods in which everything started ends as `phases` say, in turn.
    fn run(spec: serde_json::Value, phases: &[&str]) -> (Job, usize) {
        let mut body = json!({
            "metadata": { "name": "j", "namespace": "a", "uid": "j" },
            "spec": { "selector": { "matchLabels": { "job": "j" } },
                "template": { "metadata": { "labels": { "job": "j" } }, "spec": { "containers": [] } } },
        });
        for (key, value) in spec.as_object().unwrap() {
            body["spec"][key] = value.clone();
        }
        let mut job: Job = serde_json::from_value(body).unwrap();
        let mut pods: Vec<CachedPod> = Vec::new();
        let mut made = 0;
        let mut phases = phases.iter();
        let mut now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for _ in 0..60 {
            now = meta::after_seconds(now, 600);
            let observed = Observed {
                job: Arc::new(job.clone()),
                pods: pods.iter().cloned().map(Arc::new).collect(),
                may_be_moved: false,
                failure: None,
                now,
            };
            for action in reconcile(&observed, &mut Backoff::default()) {
                match action {
                    Action::Create { body, .. } => {
                        made += 1;
                        let mut pod: CachedPod = serde_json::from_value(body).unwrap();
                        pod.metadata.name = Some(format!("p{made}"));
                        pod.metadata.uid = Some(format!("p{made}"));
                        pods.push(pod);
                    }
                    Action::Update { body, .. } => {
                        job.status = serde_json::from_value::<Job>(body).unwrap().status;
                    }
                    Action::Patch { target, .. } => {
                        let name = Some(target.name);
                        let pod = pods.iter_mut().find(|pod| pod.metadata.name == name).unwrap();
                        pod.metadata.finalizers = None;
                    }
                    Action::Delete { target, .. } => {
                        pods.retain(|pod| pod.metadata.name.as_ref() != Some(&target.name));
                    }
                    _ => {}
                }
            }
            if let Some(pod) = pods.iter_mut().find(|pod| !pod.is_terminated())
                && let Some(phase) = phases.next()
            {
                pod.status.phase = xebec_api::typed::enums::PodPhase::parse(phase);
            }
        }
        (job, made)
    }

    #[test]
    fn completions_are_counted_once_and_end_the_job() {
        let (job, made) = run(json!({ "completions": 3, "parallelism": 2 }), &["Succeeded"; 9]);
        assert_eq!(made, 3);
        let status = job.status.clone().unwrap();
        assert_eq!((status.succeeded, status.failed, status.active), (Some(3), None, None));
        assert_eq!(ended(&job).unwrap().type_, "Complete");
        assert!(status.completion_time.is_some());
    }

    #[test]
    fn failures_are_tried_again_up_to_the_limit() {
        let spec = json!({ "completions": 1, "parallelism": 1, "backoffLimit": 2 });
        let (job, made) = run(spec.clone(), &["Failed", "Failed", "Succeeded"]);
        assert_eq!((made, ended(&job).unwrap().type_.as_str()), (3, "Complete"));
        let (job, made) = run(spec, &["Failed"; 9]);
        assert_eq!((made, ended(&job).unwrap().reason.as_deref()), (3, Some("BackoffLimitExceeded")));
    }

    #[test]
    fn every_index_runs_once() {
        let spec = json!({ "completions": 4, "parallelism": 2, "completionMode": "Indexed" });
        let (job, made) = run(spec, &["Succeeded"; 9]);
        assert_eq!(made, 4);
        assert_eq!(job.status.unwrap().completed_indexes.as_deref(), Some("0-3"));
    }
    #[test]
    fn an_index_fails_on_its_own() {
        let spec = json!({ "completions": 2, "parallelism": 1, "completionMode": "Indexed", "backoffLimit": 99,
            "backoffLimitPerIndex": 1 });
        let (job, made) = run(spec, &["Failed", "Failed", "Succeeded"]);
        assert_eq!((made, ended(&job).unwrap().reason.as_deref()), (3, Some("FailedIndexes")));
        let status = job.status.unwrap();
        assert_eq!((status.completed_indexes.as_deref(), status.failed_indexes.as_deref()), (Some("1"), Some("0")));
        assert_eq!((status.succeeded, status.failed), (Some(1), Some(2)));
    }

    #[test]
    fn pods_start_before_a_status_that_was_rejected() {
        let spec = json!({ "parallelism": 1, "selector": { "matchLabels": { "job": "j" } }, "template": {} });
        let job = crate::testing::parse(json!({ "metadata": { "name": "j" }, "spec": spec }));
        let mut observed =
            Observed { job, pods: Vec::new(), may_be_moved: false, failure: None, now: Timestamp::UNIX_EPOCH };
        let creates_first = |observed: &Observed| {
            matches!(reconcile(observed, &mut Backoff::default()).first(), Some(Action::Create { .. }))
        };
        assert!(!creates_first(&observed));

        observed.failure = Some(Failure { reason: "FailedUpdate", message: String::new() });
        assert!(creates_first(&observed));
    }

    #[test]
    fn a_success_policy_ends_the_job_early() {
        let spec = json!({ "completions": 5, "parallelism": 3, "completionMode": "Indexed",
            "successPolicy": { "rules": [{ "succeededIndexes": "0" }] } });
        let (job, made) = run(spec, &["Succeeded"]);
        assert_eq!((made, ended(&job).unwrap().reason.as_deref()), (3, Some("SuccessPolicy")));
    }

    #[test]
    fn a_suspended_job_runs_nothing_and_counts_no_failure() {
        let (job, made) = run(json!({ "completions": 3, "suspend": true }), &[]);
        let status = job.status.unwrap();
        assert_eq!((made, status.failed, status.start_time), (0, None, None));
        assert_eq!(status.conditions.unwrap()[0].type_, "Suspended");
    }

    #[test]
    fn a_pod_has_the_finalizer_exactly_while_a_job_controls_it() {
        use crate::testing::{parse, written};
        let job: Arc<Job> = parse(json!({ "metadata": { "name": "j", "namespace": "a", "uid": "j" },
            "spec": { "selector": { "matchLabels": { "job": "j" } }, "template": {} } }));
        let pod = |owners: &[&Job], finalizers: &[&str]| -> Arc<CachedPod> {
            let owners: Vec<_> = owners.iter().map(|job| meta::controller_reference(*job)).collect();
            parse(
                json!({ "metadata": { "labels": { "job": "j" }, "ownerReferences": owners, "finalizers": finalizers } }),
            )
        };
        assert!(release(Some(&job), [&pod(&[&job], &[TRACKING])]).is_empty());
        let released = release(None, [&pod(&[], &[TRACKING, "other"])]);
        assert_eq!(written(&released)["metadata"]["finalizers"], json!(["other"]));
        let pods = vec![pod(&[], &[])];
        let actions = reconcile(
            &Observed { job, pods, may_be_moved: false, failure: None, now: Timestamp::UNIX_EPOCH },
            &mut Backoff::default(),
        );
        assert_eq!(written(&actions)["metadata"]["finalizers"], json!([TRACKING]));
    }

    #[test]
    fn a_job_of_another_controller_is_left_alone_until_its_ttl_expires() {
        let actions = |conditions: serde_json::Value| {
            let spec =
                json!({ "selector": {}, "template": {}, "managedBy": "example.com/x", "ttlSecondsAfterFinished": 0 });
            let job = json!({ "metadata": { "name": "j" }, "spec": spec, "status": { "conditions": conditions } });
            let job = crate::testing::parse(job);
            crate::testing::printed(&reconcile(
                &Observed { job, pods: Vec::new(), may_be_moved: false, failure: None, now: Timestamp::MAX },
                &mut Backoff::default(),
            ))
        };
        assert!(actions(json!([])).is_empty());
        let complete = json!([{ "type": "Complete", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z" }]);
        assert_eq!(actions(complete), ["delete jobs.batch j"]);
    }

    #[test]
    fn indexes_beyond_lowered_completions_do_not_complete_the_job() {
        let spec =
            json!({ "selector": {}, "template": {}, "completionMode": "Indexed", "completions": 2, "parallelism": 2 });
        for (completed, creates) in [("2,3", 2), ("1-3", 1), ("0-3", 0)] {
            let job = crate::testing::parse(json!({ "spec": spec, "status": { "completedIndexes": completed } }));
            let actions = reconcile(
                &Observed { job, pods: Vec::new(), may_be_moved: false, failure: None, now: Timestamp::UNIX_EPOCH },
                &mut Backoff::default(),
            );
            assert_eq!(actions.iter().filter(|action| matches!(action, Action::Create { .. })).count(), creates);
        }
    }
}
