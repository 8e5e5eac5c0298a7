//! One reconcile of a Job for each of upstream's rules.

use serde_json::Value;

use super::{counts::INDEX_IGNORED_FAILURES, *};
use crate::testing::{parse, printed, written};

const START: &str = "1970-01-01T00:00:00Z";
const NOW: &str = "1970-01-01T00:00:05Z";

/// A Job that started 5 s ago. A pod is its phase, or `Deleted`, and its index; each is a second younger than the last.
fn observed(mut spec: Value, pods: &[&str]) -> Observed {
    spec["selector"] = json!({ "matchLabels": { "job": "j" } });
    spec["template"] = json!({ "spec": { "containers": [{}] } });
    let job: Arc<Job> =
        parse(json!({ "metadata": { "name": "j", "uid": "j" }, "spec": spec, "status": { "startTime": START } }));

    let pod = |(number, text): (usize, &&str)| {
        let (phase, index) = text.split_once(' ').unwrap_or((*text, ""));
        let name = format!("p{number}");
        let metadata = json!({
            "name": name, "uid": name, "labels": { "job": "j" }, "annotations": { INDEX: index },
            "ownerReferences": [meta::controller_reference(&*job)], "finalizers": [TRACKING],
            "creationTimestamp": format!("1970-01-01T00:00:0{number}Z"),
            "deletionTimestamp": (phase == "Deleted").then_some(NOW),
        });
        parse::<CachedPod>(json!({ "metadata": metadata, "status": { "phase": phase.replace("Deleted", "Running") } }))
    };
    let pods = pods.iter().enumerate().map(pod).collect();
    Observed { job, pods, may_be_moved: false, failure: None, now: NOW.parse().unwrap() }
}

fn indexed(parallelism: i32, mut spec: Value) -> Value {
    spec["completionMode"] = json!("Indexed");
    spec["completions"] = json!(3);
    spec["parallelism"] = json!(parallelism);
    spec
}

#[test]
fn the_same_pods_are_created_and_deleted() {
    for (spec, pods, expected) in [
        (indexed(3, json!({})), vec!["Running 0", "Running 0"], "delete pods p1"),
        (indexed(3, json!({})), vec!["Running", "Running 0"], "delete pods p0"),
        (indexed(1, json!({})), vec!["Pending 0", "Running 3"], "delete pods p1"),
        (indexed(1, json!({ "backoffLimitPerIndex": 1 })), vec!["Failed 0"], "wake after 5s"),
        (json!({ "parallelism": 1 }), vec!["Running", "Running"], "delete pods p1"),
        (json!({ "parallelism": 1 }), vec!["Succeeded", "Running", "Running"], ""),
        (json!({}), vec!["Deleted"], "wake after 10s"),
    ] {
        let mut actions = reconcile(&observed(spec.clone(), &pods), &mut Backoff::default());
        actions.retain(|action| matches!(action, Action::Create { .. } | Action::Delete { .. } | Action::Wake { .. }));
        assert_eq!(printed(&actions).join(", "), expected, "{spec} {pods:?}");
    }
}

#[test]
fn the_same_pods_are_counted_and_lose_their_finalizer() {
    let one_success = json!({ "successPolicy": { "rules": [{ "succeededCount": 1 }] } });
    let per_index = indexed(1, json!({ "backoffLimitPerIndex": 1 }));
    for (spec, pods, uncounted, untracked) in [
        (indexed(2, one_success), vec!["Succeeded 0", "Running 1"], json!({}), 2),
        (json!({ "completions": 1 }), vec!["Succeeded", "Running"], json!({ "succeeded": ["p0"] }), 2),
        (json!({ "activeDeadlineSeconds": 1 }), vec!["Running"], json!({ "failed": ["p0"] }), 1),
        (indexed(1, json!({})), vec!["Failed 3"], json!({}), 1),
        (per_index.clone(), vec!["Failed 0"], json!({}), 0),
        (per_index, vec!["Failed 0", "Running 0"], json!({ "failed": ["p0"] }), 1),
    ] {
        let actions = reconcile(&observed(spec.clone(), &pods), &mut Backoff::default());
        assert_eq!(written(&actions[..1])["status"]["uncountedTerminatedPods"], uncounted, "{spec} {pods:?}");
        assert_eq!(actions.iter().filter(|action| matches!(action, Action::Patch { .. })).count(), untracked);
    }
}

#[test]
fn a_suspended_job_keeps_its_start_time_until_it_resumes() {
    let mut observed = observed(json!({ "suspend": true, "activeDeadlineSeconds": 1 }), &[]);
    let mut job = written(&reconcile(&observed, &mut Backoff::default())).clone();
    assert_eq!(job["status"]["startTime"], START);

    job["spec"]["suspend"] = json!(false);
    observed.job = parse(job);
    assert_eq!(written(&reconcile(&observed, &mut Backoff::default())[..1])["status"]["startTime"], NOW);
}

#[test]
fn a_deleting_job_reports_its_status_and_creates_nothing() {
    let mut observed = observed(json!({ "parallelism": 2 }), &["Running"]);
    Arc::make_mut(&mut observed.job).metadata.deletion_timestamp = Some(meta::wire_time(observed.now));
    assert_eq!(
        printed(&reconcile(&observed, &mut Backoff::default())),
        ["update jobs.batch j status", "patch pods p0"]
    );
}

#[test]
fn the_backoff_outlasts_a_deleted_pod() {
    let mut backoff = Backoff::default();
    for pods in [vec!["Deleted"], vec!["Deleted"], Vec::new()] {
        let actions = reconcile(&observed(json!({}), &pods), &mut backoff);
        assert_eq!(printed(&actions).last().unwrap(), "wake after 10s");
    }
}

#[test]
fn a_replacement_has_its_index_and_the_ignored_failures() {
    let rules = json!([{ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget" }] }]);
    let spec = indexed(1, json!({ "backoffLimitPerIndex": 0, "podFailurePolicy": { "rules": rules } }));
    let mut observed = observed(spec, &["Failed 0"]);
    let mut failed = json!({ "metadata": observed.pods[0].metadata, "status": { "phase": "Failed" } });
    failed["status"]["conditions"] = json!([{ "type": "DisruptionTarget", "status": "True" }]);
    observed.pods = vec![parse(failed)];
    observed.now = meta::after_seconds(observed.now, 60);
    Arc::make_mut(&mut observed.job).metadata.name = Some("j".repeat(60));

    let actions = reconcile(&observed, &mut Backoff::default());
    let pod = written(&actions[1..]);
    assert_eq!(pod["metadata"]["annotations"][INDEX_IGNORED_FAILURES], "1");
    assert_eq!(pod["metadata"]["generateName"], format!("{}-0-", "j".repeat(55)));
    let variable = &pod["spec"]["containers"][0]["env"][0];
    assert_eq!(variable["valueFrom"]["fieldRef"]["fieldPath"], format!("metadata.labels['{INDEX}']"));
}

#[test]
fn pods_that_are_deleted_with_their_job_do_not_fail_it() {
    for (pod, uncounted) in [("Running", json!({})), ("Deleted", json!({})), ("Failed", json!({ "failed": ["p0"] }))] {
        let mut observed = observed(json!({ "backoffLimit": 0 }), &[pod]);
        Arc::make_mut(&mut observed.job).metadata.deletion_timestamp = Some(meta::wire_time(observed.now));

        assert_eq!(
            written(&reconcile(&observed, &mut Backoff::default())[..1])["status"]["uncountedTerminatedPods"],
            uncounted,
            "{pod}"
        );
    }
}

#[test]
fn a_suspension_removes_the_start_time_only_with_its_gate() {
    for may_be_moved in [false, true] {
        let mut observed = Observed { may_be_moved, ..observed(json!({ "suspend": true }), &[]) };
        let status = serde_json::from_value(json!({ "startTime": NOW })).unwrap();
        Arc::make_mut(&mut observed.job).status = status;

        let actions = reconcile(&observed, &mut Backoff::default());
        assert_eq!(written(&actions)["status"]["startTime"].is_null(), may_be_moved);
    }
}
