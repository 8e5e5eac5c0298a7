//! Rolling updates and revision history of DaemonSets and StatefulSets.

use k8s_openapi::api::{
    apps::v1::{DaemonSet, StatefulSet},
    core::v1::PodTemplateSpec,
};
use serde_json::{Value, json};

use crate::{
    action::Action,
    daemonset,
    meta::Object,
    set_revision, statefulset,
    testing::{parse, printed},
};

pub(crate) const NOW: &str = "2026-01-01T00:00:00Z";

pub(crate) fn set(mut spec: Value) -> Value {
    spec["selector"] = json!({ "matchLabels": { "app": "s" } });
    spec["template"] = json!({ "metadata": { "labels": { "app": "s" } }, "spec": { "containers": [] } });
    let annotations = json!({ "kubernetes.io/change-cause": "upgrade" });
    json!({ "metadata": { "name": "s", "namespace": "a", "uid": "s", "annotations": annotations }, "spec": spec })
}

/// A ready pod of an old revision.
pub(crate) fn old_pod(name: &str, node: &str) -> Value {
    json!({
        "metadata": { "name": name, "namespace": "a", "uid": name,
            "labels": { "app": "s", "controller-revision-hash": "old", "statefulset.kubernetes.io/pod-name": name },
            "ownerReferences": [{ "apiVersion": "apps/v1", "kind": "Set", "name": "s", "uid": "s", "controller": true }] },
        "spec": { "nodeName": node, "containers": [] },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] },
    })
}

/// A pod from words: its name, which up to a dot is its node's too, and how it differs from [`old_pod`].
pub(crate) fn described_pod(text: &str) -> Value {
    let mut words = text.split_whitespace();
    let name = words.next().unwrap();
    let mut pod = old_pod(name, name.split('.').next().unwrap());
    pod["metadata"]["creationTimestamp"] = json!(NOW);

    for word in words {
        match word {
            "unready" => pod["status"]["conditions"] = json!([]),
            "unbound" => pod["spec"]["nodeName"] = Value::Null,
            "terminating" => pod["metadata"]["deletionTimestamp"] = json!(NOW),
            "rejected" => pod["status"] = json!({ "phase": "Failed", "reason": "NodePorts" }),
            "Failed" | "Succeeded" => pod["status"] = json!({ "phase": word }),
            "updated" => pod["metadata"]["labels"]["pod-template-generation"] = json!("2"),
            _ => panic!("unknown word {word}"),
        }
    }
    pod
}

pub(crate) fn created(actions: &[Action], kind: &str) -> Vec<Value> {
    let body = |action: &Action| match action {
        Action::Create { body, .. } if body["kind"] == kind => Some(body.clone()),
        _ => None,
    };
    actions.iter().filter_map(body).collect()
}

/// The status that `actions` write.
pub(crate) fn status_of(actions: &[Action]) -> Value {
    let status = |action: &Action| match action {
        Action::Update { subresource: Some("status"), body, .. } => Some(body["status"].clone()),
        _ => None,
    };
    actions.iter().find_map(status).expect("a status is written")
}

fn daemon_set(max_surge: Value, extra_pods: &[Value], revisions: &[Value]) -> Vec<Action> {
    let nodes = ["n1", "n2", "n3", "n4"];
    let strategy = json!({ "rollingUpdate": { "maxSurge": max_surge, "maxUnavailable": 0 } });
    daemonset::reconcile(
        &daemonset::Observed {
            set: parse(set(json!({ "updateStrategy": strategy }))),
            pods: nodes.map(|node| old_pod(node, node)).into_iter().chain(extra_pods.to_vec()).map(parse).collect(),
            nodes: nodes.map(|name| parse(json!({ "metadata": { "name": name } }))).into(),
            revisions: revisions.iter().cloned().map(parse).collect(),
            failure: None,
            now: NOW.parse().unwrap(),
        },
        &mut daemonset::Backoff::default(),
    )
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

pub(crate) fn deleted(actions: &[Action]) -> Vec<String> {
    printed(actions).iter().filter_map(|text| text.strip_prefix("delete pods a/")).map(str::to_owned).collect()
}

#[test]
fn a_surged_pod_of_a_superseded_revision_is_deleted() {
    let mut superseded = old_pod("second", "n1");
    superseded["metadata"]["labels"]["controller-revision-hash"] = json!("superseded");
    assert_eq!(deleted(&daemon_set(json!(1), &[superseded], &[])), ["second"]);
}

#[test]
fn a_failed_daemon_pod_is_replaced_at_once_if_it_ran() {
    let failed = |container: Value| {
        let mut pod = old_pod("failed", "n1");
        pod["metadata"]["creationTimestamp"] = json!(NOW);
        pod["status"] = json!({ "phase": "Failed", "reason": "Evicted", "containerStatuses": [container] });
        deleted(&daemon_set(json!(1), &[pod], &[]))
    };
    assert_eq!(failed(json!({ "containerID": "containerd://1" })), ["failed"]);
    assert!(failed(json!({})).is_empty());
}

fn stateful_set(spec: Value, pods: &[Value]) -> Vec<Action> {
    statefulset::reconcile(&statefulset::Observed {
        set: parse(set(spec)),
        pods: pods.iter().cloned().map(parse).collect(),
        volume_claims: Vec::new(),
        revisions: Vec::new(),
        has_default_budget: false,
        failure: None,
        now: NOW.parse().unwrap(),
    })
}

#[test]
fn a_stateful_sets_partition_counts_from_the_first_ordinal() {
    let rolled = |partition: i32| {
        let strategy = json!({ "rollingUpdate": { "partition": partition } });
        let spec = json!({ "replicas": 3, "ordinals": { "start": 5 }, "updateStrategy": strategy });
        deleted(&stateful_set(spec, &["s-5", "s-6", "s-7"].map(|name| old_pod(name, "n1"))))
    };
    assert_eq!(rolled(2), ["s-7"]);
    assert!(rolled(3).is_empty());
}

#[test]
fn a_stateful_set_replaces_up_to_max_unavailable_pods() {
    let rolled = |policy: &str, max_unavailable: Value, unready: &[usize]| {
        let mut pods = ["s-0", "s-1", "s-2", "s-3", "s-4"].map(|name| old_pod(name, "n1"));
        unready.iter().for_each(|ordinal| pods[*ordinal]["status"]["conditions"] = json!([]));
        let strategy = json!({ "rollingUpdate": { "maxUnavailable": max_unavailable } });
        deleted(&stateful_set(
            json!({ "replicas": 5, "podManagementPolicy": policy, "updateStrategy": strategy }),
            &pods,
        ))
    };
    assert_eq!(rolled("OrderedReady", json!(2), &[]), ["s-4", "s-3"]);
    assert_eq!(rolled("OrderedReady", json!("70%"), &[]), ["s-4", "s-3", "s-2"]);
    assert!(rolled("OrderedReady", json!(2), &[0]).is_empty());
    assert_eq!(rolled("Parallel", json!(2), &[0]), ["s-0", "s-4"]);
    assert_eq!(rolled("Parallel", json!(2), &[0, 1, 2]), ["s-2", "s-1", "s-0"], "a broken revision can be replaced");
    assert_eq!(rolled("Parallel", Value::Null, &[0]), ["s-4"], "before Kubernetes 1.37");
}

#[test]
fn a_pending_stateful_pod_gets_its_deleted_claim_back() {
    let mut pod = old_pod("s-0", "");
    pod["status"] = json!({ "phase": "Pending" });
    let spec = json!({ "replicas": 1, "volumeClaimTemplates": [{ "metadata": { "name": "data" } }] });
    assert_eq!(created(&stateful_set(spec, &[pod]), "PersistentVolumeClaim")[0]["metadata"]["name"], "data-s-0");
}

#[test]
fn a_stateful_set_of_the_largest_numbers_gets_one_batch_of_pods() {
    let mut terminating = old_pod("s-0", "n1");
    terminating["metadata"]["deletionTimestamp"] = json!(NOW);
    for (replicas, count) in [(0, 0), (2, 2), (i32::MAX, 500)] {
        let spec =
            json!({ "replicas": replicas, "ordinals": { "start": i32::MAX }, "podManagementPolicy": "Parallel" });
        let pods = created(&stateful_set(spec, std::slice::from_ref(&terminating)), "Pod");
        assert_eq!(pods.len(), count);
        assert!(pods.get(1).is_none_or(|pod| pod["metadata"]["name"] == "s-2147483648"));
    }
}

#[test]
fn an_unready_member_is_not_deleted_while_the_next_is_away() {
    for present in [&["s-0", "s-1"][..], &["s-0"]] {
        let mut pods: Vec<Value> = present.iter().map(|name| old_pod(name, "n1")).collect();
        pods[present.len() - 1]["status"]["conditions"] = json!([]);
        assert!(deleted(&stateful_set(json!({ "replicas": 3 }), &pods)).is_empty());
    }
}

#[test]
fn a_pod_that_the_rollout_has_not_reached_returns_at_its_revision() {
    for (rolling, present, is_old) in [
        (Value::Null, ["s-1", "s-2"], true),
        (Value::Null, ["s-0", "s-1"], false),
        (json!({ "partition": 0 }), ["s-1", "s-2"], false),
    ] {
        let mut set = set(json!({ "replicas": 3, "updateStrategy": { "rollingUpdate": rolling } }));
        set["status"] = json!({ "currentRevision": "old" });
        let actions = statefulset::reconcile(&statefulset::Observed {
            set: parse(set),
            pods: present.map(|name| parse(old_pod(name, "n1"))).into(),
            volume_claims: Vec::new(),
            revisions: vec![parse(json!({ "metadata": { "name": "old" }, "data": { "spec": { "template": {} } } }))],
            has_default_budget: false,
            failure: None,
            now: NOW.parse().unwrap(),
        });
        assert_eq!(created(&actions, "Pod")[0]["metadata"]["labels"]["controller-revision-hash"] == "old", is_old);
    }
}

#[test]
fn a_revision_of_an_older_kubernetes_is_still_the_present_one() {
    let mut revisions = created(&daemon_set(json!(1), &[], &[]), "ControllerRevision");
    revisions[0]["data"]["spec"]["template"]["metadata"]["creationTimestamp"] = Value::Null;
    assert!(created(&daemon_set(json!(1), &[], &revisions), "ControllerRevision").is_empty());
}

#[test]
fn a_surging_daemon_set_follows_its_new_tolerations() {
    let mut set = set(json!({ "updateStrategy": { "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } } }));
    set["metadata"]["annotations"]["deprecated.daemonset.template.generation"] = json!("7");
    set["spec"]["template"]["spec"]["tolerations"] = json!([{ "key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30 }]);
    let node = |name, effect| {
        parse(json!({ "metadata": { "name": name }, "spec": { "taints": [{ "key": "k", "effect": effect }] } }))
    };
    let actions = daemonset::reconcile(
        &daemonset::Observed {
            set: parse(set),
            pods: ["n1", "n2"].map(|name| parse(old_pod(name, name))).into(),
            nodes: vec![node("n1", "NoSchedule"), node("n2", "PreferNoSchedule")],
            revisions: Vec::new(),
            failure: None,
            now: NOW.parse().unwrap(),
        },
        &mut daemonset::Backoff::default(),
    );

    assert_eq!(deleted(&actions), ["n1"]);
    let pod = &created(&actions, "Pod")[0];
    assert!(!pod.to_string().contains("tolerationSeconds"));
    assert_eq!(pod["metadata"]["labels"]["pod-template-generation"], "7");
}

/// Settles three old revisions, of which the first is in use.
fn history<O: Object>(owner: &O, limit: i32) -> Vec<Action> {
    let revisions = [1, 2, 3].map(|n| parse(json!({ "metadata": { "name": n.to_string() }, "revision": n })));
    set_revision::settle(owner, &PodTemplateSpec::default(), None, &revisions, limit, |old| old.revision == 1).actions
}

#[test]
fn each_kind_has_its_own_history_limit_and_hash_label() {
    for (actions, deletions, label) in [
        (history(&DaemonSet::default(), 1), 2, "controller-revision-hash"),
        (history(&StatefulSet::default(), 1), 1, "controller.kubernetes.io/hash"),
        (history(&StatefulSet::default(), -1), 0, "controller.kubernetes.io/hash"),
    ] {
        assert_eq!(actions.len(), 1 + deletions, "{actions:?}");
        assert!(created(&actions, "ControllerRevision")[0]["metadata"]["labels"][label].is_string());
    }
}
