//! Jobs: pods that run to their end, a number of times.
//!
//! Ends are counted exactly once although a pod and the Job are two objects (KEP-2307): a pod carries a finalizer, its UID
//! goes into `status.uncountedTerminatedPods`, the finalizer comes off, and only then the counter moves.

mod counts;
mod end;
mod indexes;
mod policy;
mod start;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{Job, JobCondition, JobSpec},
    core::v1::Pod,
};
use serde_json::json;

use crate::{
    Failure,
    action::{Action, DeleteOptions, Propagation, Target},
    claim::claim,
    meta, pods, protection,
};
use counts::PodCounts;

const TRACKING: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// What is seen of one Job.
#[derive(Debug)]
pub struct Observed {
    /// The Job.
    pub job: Arc<Job>,
    /// Pods in its namespace that it controls, and orphans.
    pub pods: Vec<Arc<Pod>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The time.
    pub now: Timestamp,
}

/// Counts what ended, decides whether the Job has, and keeps as many pods running as are still needed.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let job = &*observed.job;
    let Some(spec) = &job.spec else { return Vec::new() };
    let Some(selector) = &spec.selector else { return Vec::new() };
    if is_managed_elsewhere(job) {
        // The TTL applies whichever controller ran the Job.
        return time_to_live(observed, spec).filter(|_| !meta::is_deleting(job)).into_iter().collect();
    }
    let claimed = claim(job, selector, observed.pods.iter().cloned());
    let owned = claimed.owned;
    let mut actions = claimed.actions;
    if meta::is_deleting(job) || ended(job).is_some() {
        actions.extend(owned.iter().filter(|pod| meta::has_finalizer(&***pod, TRACKING)).map(untrack));
        actions.extend(time_to_live(observed, spec).filter(|_| !meta::is_deleting(job)));
        return actions;
    }
    let counts = PodCounts::of(job, spec, &owned);
    let active: Vec<Arc<Pod>> = owned.iter().filter(|pod| pods::is_active(pod)).cloned().collect();
    // An adopted pod has no finalizer, and would never be counted.
    actions.extend(active.iter().filter(|pod| !is_tracked(pod)).map(|pod| set_tracking(pod, true)));
    let end = counts.end(observed, &active);
    let status = counts.status(observed, end.as_ref(), &active);
    if job.status.as_ref() != Some(&status) {
        actions.extend(end::events(job, &status));
        let mut copy = job.clone();
        copy.status = Some(status);
        actions.push(Action::update_status(&copy));
    }
    actions.extend(counts.to_untrack.iter().map(untrack));
    if end.is_some() {
        actions.extend(active.iter().map(|pod| Action::delete(&**pod)));
    } else if spec.suspend == Some(true) {
        actions.extend(start::delete_excess(&active));
    } else {
        actions.extend(counts.run(observed, &active));
    }
    actions
}

/// When and how the Job ended, if it has.
#[must_use]
pub fn ended(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().find(|c| matches!(c.type_.as_str(), "Complete" | "Failed") && c.status == "True")
}

fn is_managed_elsewhere(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_some_and(|manager| manager != "kubernetes.io/job-controller")
}

/// Whether the pod has the finalizer that keeps it until its Job has counted it.
#[must_use]
pub fn is_tracked(pod: &Pod) -> bool {
    meta::has_finalizer(pod, TRACKING)
}

/// Removes the finalizer from pods that no Job will count: they were orphaned or released, or their Job is gone. `job`
/// is the Job with the name in their owner reference.
#[must_use]
pub fn release<'p>(job: Option<&Job>, pods: impl IntoIterator<Item = &'p Arc<Pod>>) -> Vec<Action> {
    let is_orphan = |pod: &&Arc<Pod>| is_tracked(pod) && job.is_none_or(|job| !meta::is_controlled_by(&***pod, job));
    pods.into_iter().filter(is_orphan).map(|pod| set_tracking(pod, false)).collect()
}

fn set_tracking(pod: &Pod, is_tracked: bool) -> Action {
    protection::set_finalizer(pod, TRACKING, is_tracked)
}

fn untrack(pod: &Arc<Pod>) -> Action {
    let kept: Vec<_> = pod.metadata.finalizers.iter().flatten().filter(|have| *have != TRACKING).collect();
    Action::patch(&**pod, json!({ "metadata": { "finalizers": kept } }))
}

fn time_to_live(observed: &Observed, spec: &JobSpec) -> Option<Action> {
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

fn index_of(pod: &Pod) -> Option<i32> {
    meta::annotation(pod, INDEX)?.parse().ok()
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
        let mut pods: Vec<Pod> = Vec::new();
        let (mut made, mut phases) = (0, phases.iter());
        let mut now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for _ in 0..60 {
            now = meta::after_seconds(now, 600);
            let observed = Observed {
                job: Arc::new(job.clone()),
                pods: pods.iter().cloned().map(Arc::new).collect(),
                failure: None,
                now,
            };
            for action in reconcile(&observed) {
                match action {
                    Action::Create { body, .. } => {
                        made += 1;
                        let mut pod: Pod = serde_json::from_value(body).unwrap();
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
            if let Some(pod) = pods.iter_mut().find(|pod| !pods::is_terminated(pod))
                && let Some(phase) = phases.next()
            {
                pod.status = Some(serde_json::from_value(json!({ "phase": phase })).unwrap());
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
    fn scaling_an_indexed_job_down_deletes_the_highest_indexes() {
        let job = json!({
            "metadata": { "name": "j", "namespace": "a", "uid": "j" },
            "spec": { "selector": { "matchLabels": { "job": "j" } }, "template": {},
                "completionMode": "Indexed", "completions": 1, "parallelism": 1 },
        });
        let pod = |index: &str, phase: &str| {
            let metadata = json!({ "name": index, "namespace": "a", "uid": index, "labels": { "job": "j" },
                "annotations": { INDEX: index } });
            Arc::new(serde_json::from_value(json!({ "metadata": metadata, "status": { "phase": phase } })).unwrap())
        };
        let actions = reconcile(&Observed {
            job: Arc::new(serde_json::from_value(job).unwrap()),
            pods: vec![pod("0", "Pending"), pod("1", "Running")],
            failure: None,
            now: Timestamp::UNIX_EPOCH,
        });
        let deleted: Vec<_> =
            actions.iter().map(ToString::to_string).filter(|text| text.starts_with("delete")).collect();
        assert_eq!(deleted, ["delete pods a/1"]);
    }

    #[test]
    fn a_pod_has_the_finalizer_exactly_while_a_job_controls_it() {
        use crate::testing::{parse, written};
        let job: Arc<Job> = parse(json!({ "metadata": { "name": "j", "namespace": "a", "uid": "j" },
            "spec": { "selector": { "matchLabels": { "job": "j" } }, "template": {} } }));
        let pod = |owners: &[&Job], finalizers: &[&str]| -> Arc<Pod> {
            let owners: Vec<_> = owners.iter().map(|job| meta::controller_reference(*job)).collect();
            parse(
                json!({ "metadata": { "labels": { "job": "j" }, "ownerReferences": owners, "finalizers": finalizers } }),
            )
        };
        assert!(release(Some(&job), [&pod(&[&job], &[TRACKING])]).is_empty());
        let released = release(None, [&pod(&[], &[TRACKING, "other"])]);
        assert_eq!(written(&released)["metadata"]["finalizers"], json!(["other"]));
        let pods = vec![pod(&[&job], &[])];
        let actions = reconcile(&Observed { job, pods, failure: None, now: Timestamp::UNIX_EPOCH });
        assert_eq!(written(&actions[..1])["metadata"]["finalizers"], json!([TRACKING]));
    }

    #[test]
    fn a_job_of_another_controller_is_left_alone_until_its_ttl_expires() {
        let actions = |conditions: serde_json::Value| {
            let spec =
                json!({ "selector": {}, "template": {}, "managedBy": "example.com/x", "ttlSecondsAfterFinished": 0 });
            let job = json!({ "metadata": { "name": "j" }, "spec": spec, "status": { "conditions": conditions } });
            let job = crate::testing::parse(job);
            crate::testing::printed(&reconcile(&Observed { job, pods: Vec::new(), failure: None, now: Timestamp::MAX }))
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
            let actions = reconcile(&Observed { job, pods: Vec::new(), failure: None, now: Timestamp::UNIX_EPOCH });
            assert_eq!(actions.iter().filter(|action| matches!(action, Action::Create { .. })).count(), creates);
        }
    }
}
