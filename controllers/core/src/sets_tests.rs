//! Rolling updates and revision history of DaemonSets and StatefulSets.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{action::Action, daemonset, statefulset};

const NOW: &str = "2026-01-01T00:00:00Z";

fn parse<K: DeserializeOwned>(body: Value) -> Arc<K> {
    Arc::new(serde_json::from_value(body).unwrap())
}

fn set(mut spec: Value) -> Value {
    spec["selector"] = json!({ "matchLabels": { "app": "s" } });
    spec["template"] = json!({ "metadata": { "labels": { "app": "s" } }, "spec": { "containers": [] } });
    let annotations = json!({ "kubernetes.io/change-cause": "upgrade" });
    json!({ "metadata": { "name": "s", "namespace": "a", "uid": "s", "annotations": annotations }, "spec": spec })
}

/// A ready pod of an old revision.
fn old_pod(name: &str, node: &str) -> Value {
    json!({
        "metadata": { "name": name, "namespace": "a", "uid": name,
            "labels": { "app": "s", "controller-revision-hash": "old" },
            "ownerReferences": [{ "apiVersion": "apps/v1", "kind": "Set", "name": "s", "uid": "s", "controller": true }] },
        "spec": { "nodeName": node, "containers": [] },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] },
    })
}

fn created(actions: &[Action], kind: &str) -> Vec<Value> {
    let body = |action: &Action| match action {
        Action::Create { body, .. } if body["kind"] == kind => Some(body.clone()),
        _ => None,
    };
    actions.iter().filter_map(body).collect()
}

fn daemon_set(max_surge: Value, extra_pods: &[Value], revisions: &[Value]) -> Vec<Action> {
    let nodes = ["n1", "n2", "n3", "n4"];
    let strategy = json!({ "rollingUpdate": { "maxSurge": max_surge, "maxUnavailable": 0 } });
    daemonset::reconcile(&daemonset::Observed {
        set: parse(set(json!({ "updateStrategy": strategy }))),
        pods: nodes.map(|node| old_pod(node, node)).into_iter().chain(extra_pods.to_vec()).map(parse).collect(),
        nodes: nodes.map(|name| parse(json!({ "metadata": { "name": name } }))).into(),
        revisions: revisions.iter().cloned().map(parse).collect(),
        failure: None,
        now: NOW.parse().unwrap(),
    })
}

#[test]
fn a_daemon_set_surges_on_at_most_max_surge_nodes() {
    assert_eq!(created(&daemon_set(json!("30%"), &[], &[]), "Pod").len(), 2);
    let mut first = created(&daemon_set(json!(1), &[], &[]), "Pod");
    assert_eq!(first.len(), 1);
    first[0]["metadata"]["name"] = json!("new");
    assert_eq!(created(&daemon_set(json!(1), &first, &[]), "Pod").len(), 0, "the new pod is not available yet");
}

#[test]
fn a_revision_keeps_the_change_cause_and_is_adopted_when_orphaned() {
    let mut revisions = created(&daemon_set(json!(1), &[], &[]), "ControllerRevision");
    assert_eq!(revisions[0]["metadata"]["annotations"]["kubernetes.io/change-cause"], "upgrade");
    revisions[0]["metadata"]["ownerReferences"] = json!([]);
    let actions = daemon_set(json!(1), &[], &revisions);
    assert!(created(&actions, "ControllerRevision").is_empty());
    assert!(actions.iter().any(|action| action.to_string().starts_with("patch controllerrevisions")), "{actions:?}");
}

#[test]
fn a_stateful_sets_partition_counts_from_the_first_ordinal() {
    let deleted = |partition: i32| -> Vec<String> {
        let strategy = json!({ "rollingUpdate": { "partition": partition } });
        let actions = statefulset::reconcile(&statefulset::Observed {
            set: parse(set(json!({ "replicas": 3, "ordinals": { "start": 5 }, "updateStrategy": strategy }))),
            pods: ["s-5", "s-6", "s-7"].map(|name| parse(old_pod(name, "n1"))).into(),
            volume_claims: Vec::new(),
            revisions: Vec::new(),
            failure: None,
            now: NOW.parse().unwrap(),
        });
        actions.iter().map(ToString::to_string).filter(|text| text.starts_with("delete")).collect()
    };
    assert_eq!(deleted(2), ["delete pods a/s-7"]);
    assert!(deleted(3).is_empty());
}
