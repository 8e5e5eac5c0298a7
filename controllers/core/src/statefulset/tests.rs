use serde_json::{Value, json};

use super::{Observed, POD_INDEX_LABEL, reconcile};
use crate::{
    Action,
    sets_tests::{NOW, created, deleted, described_pod, set, status_of},
    testing::{parse, printed, written},
};

fn with_claims(replicas: i32, policy: &str) -> Value {
    set(json!({
        "replicas": replicas, "podManagementPolicy": policy,
        "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
    }))
}

/// Reconciles beside the claim of `s-1`, which has the metadata `claim`.
fn step(set: Value, pods: &[Value], mut claim: Value) -> Vec<Action> {
    claim["name"] = json!("data-s-1");
    reconcile(&Observed {
        set: parse(set),
        pods: pods.iter().cloned().map(parse).collect(),
        volume_claims: vec![parse(json!({ "metadata": claim }))],
        revisions: Vec::new(),
        has_default_budget: true,
        failure: None,
        now: NOW.parse().unwrap(),
    })
}

#[test]
fn no_pod_starts_on_a_claim_that_is_about_to_go() {
    for (claim, pods) in [
        (json!({}), 1),
        (json!({ "deletionTimestamp": NOW }), 0),
        (json!({ "ownerReferences": [{ "kind": "Pod", "name": "s-1", "uid": "gone" }] }), 0),
    ] {
        let actions = step(with_claims(2, "Parallel"), &[described_pod("s-0")], claim);
        assert_eq!(created(&actions, "Pod").len(), pods, "{actions:?}");
        assert!(deleted(&actions).is_empty(), "the rollout waits too");
    }
}

#[test]
fn a_claim_goes_to_its_pod_only_when_scaling_down_proceeds() {
    for (first, proceeds) in [("s-0", true), ("s-0 unready", false)] {
        let actions = printed(&step(with_claims(1, "OrderedReady"), &[first, "s-1"].map(described_pod), json!({})));
        for start in ["patch persistentvolumeclaims", "event SuccessfulDelete: Delete Pod s-1 in StatefulSet s"] {
            assert_eq!(actions.iter().any(|action| action.starts_with(start)), proceeds, "{actions:?}");
        }
    }
}

#[test]
fn a_new_owner_of_a_claim_is_reported_as_an_update_of_its_pod() {
    let mut set = with_claims(2, "OrderedReady");
    set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] = json!("Delete");

    let actions = printed(&step(set, &["s-0", "s-1"].map(described_pod), json!({})));
    let patch = actions.iter().position(|action| action.starts_with("patch persistentvolumeclaims")).unwrap();
    assert_eq!(actions[patch + 1], "event SuccessfulUpdate: Update Pod s-1 in StatefulSet s successful");
}

#[test]
fn only_a_rejected_pod_waits_for_its_replacement() {
    for (pod, deletions) in [("s-0 Failed", 1), ("s-0 Succeeded", 1), ("s-0 rejected", 0)] {
        assert_eq!(deleted(&step(set(json!({})), &[described_pod(pod)], json!({}))).len(), deletions, "{pod}");
    }
}

#[test]
fn the_status_counts_every_pod_even_while_the_set_is_deleted() {
    for (pod, available) in [("s-0", 1), ("s-0 terminating", 1), ("s-0 unready", 0), ("s-0 Failed", 0)] {
        let mut set = set(json!({}));
        set["metadata"]["deletionTimestamp"] = json!(NOW);
        set["status"] = json!({ "currentRevision": "deleted" });

        let actions = step(set, &[described_pod(pod)], json!({}));
        assert_eq!(actions.len(), 1, "{actions:?}");
        let status = status_of(&actions);
        assert_eq!(status["replicas"], 1, "{pod}");
        assert_eq!(status["availableReplicas"], available, "{pod}");
        assert_eq!(status["collisionCount"], 0);
        assert_eq!(status["currentRevision"], status["updateRevision"]);
    }
}

#[test]
fn a_pod_gets_its_identity_labels_back() {
    let mut pod = described_pod("s-0");
    pod["metadata"]["labels"] = json!({ "app": "s" });

    let actions = step(set(json!({})), &[pod], json!({}));
    assert_eq!(written(&actions[2..])["metadata"]["labels"][POD_INDEX_LABEL], "0");
}

#[test]
fn a_new_pod_has_a_name_prefix_and_its_claims_first() {
    let mut set = with_claims(1, "OrderedReady");
    set["spec"]["template"]["spec"]["volumes"] = json!([{ "name": "config" }]);

    let pod = &created(&step(set, &[], json!({})), "Pod")[0];
    assert_eq!(pod["metadata"]["generateName"], "s-");
    assert_eq!(pod["spec"]["volumes"][0]["name"], "data");
    assert_eq!(pod["spec"]["volumes"][1]["name"], "config");
}

#[test]
fn a_taken_name_holds_up_only_later_groups_of_a_parallel_set() {
    for (policy, expected) in [("Parallel", vec!["s-2", "s-1"]), ("OrderedReady", vec!["s-1"])] {
        let mut pods = ["s-0", "s-1"].map(described_pod);
        pods[1]["metadata"]["ownerReferences"] = json!([]);
        pods[1]["metadata"]["deletionTimestamp"] = json!(NOW);

        let actions = step(set(json!({ "replicas": 4, "podManagementPolicy": policy })), &pods, json!({}));
        let names: Vec<_> = created(&actions, "Pod").iter().map(|pod| pod["metadata"]["name"].clone()).collect();
        assert_eq!(names, expected, "{policy}");
    }
}

#[test]
fn a_parallel_set_without_max_unavailable_spares_its_healthy_members_while_one_is_unready() {
    let parallel =
        json!({ "replicas": 3, "podManagementPolicy": "Parallel", "updateStrategy": { "type": "RollingUpdate" } });

    for (first, expected) in [("s-0 unready", vec!["s-0"]), ("s-0 terminating", vec![]), ("s-0", vec!["s-2"])] {
        let pods = [first, "s-1", "s-2"].map(described_pod);
        assert_eq!(deleted(&step(set(parallel.clone()), &pods, json!({}))), expected, "{first}");
    }
}

#[test]
fn a_parallel_set_creates_no_pod_that_its_rollout_would_delete_at_once() {
    let strategy = json!({ "type": "RollingUpdate" });
    let mut set = set(json!({ "replicas": 3, "podManagementPolicy": "Parallel", "updateStrategy": strategy }));
    set["status"] = json!({ "replicas": 2, "currentRevision": "old" });
    let revision = json!({
        "metadata": described_pod("old")["metadata"],
        "revision": 1,
        "data": { "spec": { "template": { "metadata": { "labels": { "app": "s" } }, "spec": { "containers": [{ "name": "old" }] } } } },
    });

    let is_created_old = |has_default_budget| {
        let actions = reconcile(&Observed {
            set: parse(set.clone()),
            pods: ["s-1", "s-2"].map(|name| parse(described_pod(name))).into(),
            volume_claims: Vec::new(),
            revisions: vec![parse(revision.clone())],
            has_default_budget,
            failure: None,
            now: NOW.parse().unwrap(),
        });
        created(&actions, "Pod")[0]["metadata"]["labels"]["controller-revision-hash"] == "old"
    };

    assert_eq!([false, true].map(is_created_old), [true, false]);
}
