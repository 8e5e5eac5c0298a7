//! Rules that depend on what the runtime reads, remembers and is woken by.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::{Api, api::DeleteParams};
use serde_json::json;

use crate::{
    engine::RESYNC_PERIOD,
    engine_tests::{creations, replica_set, run_dry, start},
    fake::Fake,
    stale_tests::pass,
};

async fn delete_node(fake: &Fake, name: &str) {
    Api::<Node>::all(fake.client()).delete(name, &DeleteParams::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_has_events_when_it_comes_and_goes() {
    let has_event = |fake: &Fake, reason: &str| fake.of("events").iter().any(|event| event["reason"] == reason);
    let fake = Fake::new();
    fake.put("nodes", "", json!({ "metadata": { "name": "n" } }));
    let _cluster = start(&fake, &["node-lifecycle-controller"]);
    fake.wait_for("RegisteredNode", |fake| has_event(fake, "RegisteredNode")).await;

    delete_node(&fake, "n").await;
    fake.wait_for("RemovingNode", |fake| has_event(fake, "RemovingNode")).await;
}

#[tokio::test(start_paused = true)]
async fn a_mounted_volume_outlasts_the_deletion_of_its_node() {
    let fake = Fake::new();
    let status = json!({ "volumesInUse": ["kubernetes.io/csi/d^h"] });
    fake.put("nodes", "", json!({ "metadata": { "name": "n" }, "status": status }));
    let spec = json!({ "csi": { "driver": "d", "volumeHandle": "h" } });
    fake.put("persistentvolumes", "", json!({ "metadata": { "name": "v" }, "spec": spec }));
    let name = xebec_api::typed::csi::attachment_name("d", "h", "n");
    let spec = json!({ "attacher": "d", "nodeName": "n", "source": { "persistentVolumeName": "v" } });
    fake.put("volumeattachments", "", json!({ "metadata": { "name": name }, "spec": spec }));
    let _cluster = start(&fake, &["persistentvolume-attach-detach-controller"]);
    run_dry().await;

    delete_node(&fake, "n").await;
    run_dry().await;
    assert_eq!(fake.of("volumeattachments").len(), 1);

    tokio::time::advance(Duration::from_secs(361)).await;
    fake.wait_for("the volume is detached", |fake| fake.of("volumeattachments").is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn an_update_keeps_fields_that_our_types_lack() {
    let fake = Fake::new();
    let spec = json!({ "replicas": 0, "selector": { "matchLabels": { "app": "web" } }, "template": {}, "future": 1 });
    let metadata = json!({ "name": "web", "generation": 7 });
    fake.put("replicasets", "a", json!({ "metadata": metadata, "spec": spec, "status": { "future": 2 } }));
    let _cluster = start(&fake, &["replicaset-controller"]);
    fake.wait_for("a status", |fake| fake.of("replicasets")[0]["status"]["observedGeneration"] == 7).await;

    let set = fake.of("replicasets").remove(0);
    assert!(fake.read(|state| state.log.iter().any(|request| request.starts_with("PUT"))));
    assert_eq!(set["spec"]["future"], 1);
    assert_eq!(set["status"]["future"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_budget_follows_its_workloads_size_while_no_pod_changes() {
    let fake = Fake::new();
    let owner = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "s", "controller": true });
    fake.put("pods", "a", json!({ "metadata": { "name": "s-0", "ownerReferences": [owner] } }));
    let spec = json!({ "maxUnavailable": 1, "selector": {} });
    fake.put("poddisruptionbudgets", "a", json!({ "metadata": { "name": "b" }, "spec": spec }));
    let _cluster = start(&fake, &["disruption-controller"]);

    for replicas in [1, 3] {
        let metadata = json!({ "name": "s", "uid": "s", "generation": replicas });
        fake.put("statefulsets", "a", json!({ "metadata": metadata, "spec": { "replicas": replicas } }));
        let is_counted = |fake: &Fake| fake.of("poddisruptionbudgets")[0]["status"]["expectedPods"] == replicas;
        fake.wait_for("the budget has the set's size", is_counted).await;
        run_dry().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_taint_marks_a_terminating_pod_once() {
    let reason = |fake: &Fake| fake.of("pods")[0]["status"]["conditions"][0]["reason"].clone();
    let fake = Fake::new();
    let spec = json!({ "taints": [{ "key": "k", "effect": "NoExecute" }] });
    fake.put("nodes", "", json!({ "metadata": { "name": "n" }, "spec": spec }));
    let metadata =
        json!({ "name": "p", "uid": "p", "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a/b"] });
    fake.put("pods", "a", json!({ "metadata": metadata, "spec": { "nodeName": "n" } }));
    let _cluster = start(&fake, &["taint-eviction-controller"]);
    fake.wait_for("the pod is marked", |fake| reason(fake) == "DeletionByTaintManager").await;
    run_dry().await;

    let mut pod = fake.of("pods").remove(0);
    pod["status"]["conditions"][0]["reason"] = json!("EvictionByEvictionAPI");
    fake.put("pods", "a", pod);
    pass(2 * RESYNC_PERIOD.as_secs()).await;
    assert_eq!(reason(&fake), "EvictionByEvictionAPI");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_has_a_sets_uid_under_another_name_or_kind_is_not_its_replica() {
    let fake = Fake::new();
    let set = fake.put("replicasets", "a", replica_set(3));
    for (pod, kind, name) in [("own", "ReplicaSet", "web"), ("renamed", "ReplicaSet", "other"), ("odd", "Job", "web")] {
        let owner = json!({ "apiVersion": "apps/v1", "kind": kind, "name": name, "uid": set["metadata"]["uid"], "controller": true });
        let metadata = json!({ "name": pod, "labels": { "app": "web" }, "ownerReferences": [owner] });
        fake.put("pods", "a", json!({ "metadata": metadata }));
    }
    let _cluster = start(&fake, &["replicaset-controller"]);

    fake.wait_for("three replicas", |fake| fake.of("replicasets")[0]["status"]["replicas"] == 3).await;
    assert_eq!(creations(&fake, "pods"), 2);
}

/// A status that called the ReplicaSet created would wake the Deployment again, without end.
#[tokio::test(start_paused = true)]
async fn a_deployment_in_a_terminating_namespace_reports_no_replica_set() {
    let fake = Fake::new();
    let labels = json!({ "app": "web" });
    let spec = json!({
        "replicas": 1, "progressDeadlineSeconds": 600,
        "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels } },
    });
    let deployment = json!({ "metadata": { "name": "web" }, "spec": spec });
    let reporting = |fake: &Fake| -> Vec<serde_json::Value> {
        let reporting = fake.of("deployments").into_iter().filter(|found| found["status"].is_object());
        reporting.map(|found| found["metadata"]["namespace"].clone()).collect()
    };

    fake.put("deployments", crate::fake::TERMINATING, deployment.clone());
    let _cluster = start(&fake, &["deployment-controller"]);
    let is_attempt = |entry: &String| entry.starts_with("POST") && entry.ends_with("/replicasets");
    fake.wait_for("the attempt", |fake| fake.read(|state| state.log.iter().any(is_attempt))).await;

    fake.put("deployments", "active", deployment);
    fake.wait_for("a later reconcile", |fake| reporting(fake).contains(&json!("active"))).await;

    assert_eq!(reporting(&fake), ["active"]);
}
