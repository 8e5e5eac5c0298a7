use serde_json::{Value, json};

use super::*;
use crate::{
    sets_tests::{NOW, deleted, old_pod, set, status_of},
    testing::{parse, written},
};

fn step(set: Value, pods: &[Value], failure: Option<&'static str>) -> Vec<Action> {
    reconcile(&Observed::<ReplicaSet> {
        owner: parse(set),
        pods: pods.iter().cloned().map(parse).collect(),
        related: Vec::new(),
        failure: failure.map(|reason| Failure { reason, message: "denied".to_owned() }),
        now: NOW.parse().unwrap(),
    })
}

#[test]
fn a_failure_is_reported_until_the_number_of_pods_is_right() {
    for (replicas, is_reported, failure, message) in [
        (2, false, Some("FailedCreate"), Some("denied")),
        (0, false, Some("FailedDelete"), Some("unable to delete pods: denied")),
        (2, false, Some("FailedUpdate"), None),
        (2, true, None, Some("first")),
        (1, true, Some("FailedCreate"), None),
    ] {
        let mut set = set(json!({ "replicas": replicas }));
        if is_reported {
            set["status"] = json!({ "conditions": [{ "type": "ReplicaFailure", "message": "first" }] });
        }

        let status = status_of(&step(set, &[old_pod("a", "n1")], failure));
        assert_eq!(status["conditions"][0]["message"].as_str(), message, "{replicas} {failure:?}");
        assert_eq!(status["terminatingReplicas"], 0);
    }
}

#[test]
fn only_a_controlled_set_prefers_crowded_nodes() {
    let pods = [old_pod("a", "n1"), old_pod("b", "n2"), old_pod("c", "n2")];
    for (is_controlled, victim) in [(true, "b"), (false, "a")] {
        let mut set = set(json!({ "replicas": 2 }));
        set["metadata"]["ownerReferences"] = json!([{ "uid": "d", "controller": is_controlled }]);
        assert_eq!(deleted(&step(set, &pods, None)), [victim]);
    }
}

#[test]
fn sidecar_restarts_and_age_classes_break_ties() {
    for (policy, age_seconds, victim) in [(Some("Always"), 70, "b"), (None, 69, "a"), (None, 68, "b")] {
        let ago = |seconds: i64| json!(meta::after_seconds(NOW.parse().unwrap(), -seconds).to_string());
        let mut pods = [old_pod("a", "n1"), old_pod("b", "n2")];
        pods[0]["metadata"]["creationTimestamp"] = ago(70);
        pods[1]["metadata"]["creationTimestamp"] = ago(age_seconds);
        pods[1]["spec"]["initContainers"] = json!([{ "name": "i", "restartPolicy": policy }]);
        pods[1]["status"]["initContainerStatuses"] = json!([{ "name": "i", "restartCount": 1 }]);
        assert_eq!(deleted(&step(set(json!({ "replicas": 1 })), &pods, None)), [victim]);
    }
}

#[test]
fn adoption_replaces_a_plain_reference_to_the_same_owner() {
    let mut pod = old_pod("a", "n1");
    pod["metadata"]["ownerReferences"][0]["controller"] = json!(false);

    let actions = step(set(json!({})), &[pod], None);
    assert_eq!(written(&actions[..2])["metadata"]["ownerReferences"].as_array().unwrap().len(), 1);
}

#[test]
fn restarts_count_only_between_pods_that_became_ready_in_the_same_second() {
    let pod = |name: &str, ready_seconds: i64, restarts: i32| {
        let since = meta::after_seconds(NOW.parse().unwrap(), -ready_seconds).to_string();
        let mut pod = old_pod(name, name);
        pod["metadata"]["uid"] = json!(name);
        pod["status"]["conditions"] = json!([{ "type": "Ready", "status": "True", "lastTransitionTime": since }]);
        pod["status"]["containerStatuses"] = json!([{ "name": "c", "restartCount": restarts }]);
        pod
    };

    for (ready_seconds, restarts, victim) in [(100, 0, "a"), (100, 1, "b"), (99, 1, "a"), (10, 0, "b")] {
        let pods = [pod("b", ready_seconds, restarts), pod("a", 100, 0)];
        assert_eq!(deleted(&step(set(json!({ "replicas": 1 })), &pods, None)), [victim], "{ready_seconds} {restarts}");
    }
}

#[test]
fn a_relabelled_pod_is_released_unless_it_terminates() {
    for (deletion, is_released) in [(None, true), (Some(NOW), false)] {
        let mut pod = old_pod("a", "n1");
        pod["metadata"]["labels"] = json!({});
        pod["metadata"]["deletionTimestamp"] = json!(deletion);

        let actions = step(set(json!({ "replicas": 0 })), &[pod], None);
        assert_eq!(actions.iter().any(|action| matches!(action, Action::Patch { .. })), is_released);
    }
}

#[test]
fn a_failure_is_cleared_after_a_creation_that_is_not_rejected() {
    let mut set = set(json!({ "replicas": 1 }));
    set["status"] = status_of(&step(set.clone(), &[], Some("FailedCreate")));

    let actions = step(set, &[], Some("FailedCreate"));
    assert!(matches!(actions[..], [Action::Create { .. }, Action::Update { .. }]), "{actions:?}");
    assert_eq!(status_of(&actions)["conditions"], Value::Null);
}
