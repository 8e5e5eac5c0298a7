//! The scheduler.

use serde_json::{Value, json};

use crate::plane::{PODS, Plane, eventually};

async fn create_pod(plane: &Plane, name: &str, cpu: &str, mut spec: Value) {
    spec["containers"] = json!([{ "name": "c", "image": "i", "resources": { "requests": { "cpu": cpu } } }]);
    plane.create(PODS, json!({ "metadata": { "name": name }, "spec": spec })).await;
}

fn has_condition(pod: &Value, reason: &str) -> bool {
    pod["status"]["conditions"].as_array().into_iter().flatten().any(|condition| condition["reason"] == reason)
}

/// Waits for the scheduler's first decision about a pod, and returns its node.
async fn decision(plane: &Plane, name: &str) -> Option<String> {
    let is_decided = |pod: &Value| pod["spec"]["nodeName"].is_string() || has_condition(pod, "Unschedulable");
    plane.wait_for(&format!("{PODS}/{name}"), is_decided).await["spec"]["nodeName"].as_str().map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread")]
async fn room_made_by_preemption_is_kept_for_its_pod_across_a_change_of_leader() {
    let plane = Plane::start().await;
    let (first_leader, first_run) = plane.scheduler("");
    plane.add_node("n1").await;
    plane
        .create("/apis/scheduling.k8s.io/v1/priorityclasses", json!({ "metadata": { "name": "high" }, "value": 10 }))
        .await;
    for victim in ["quick", "slow"] {
        create_pod(&plane, victim, "1", json!({})).await;
        plane.wait_for(&format!("{PODS}/{victim}"), |pod| pod["spec"]["nodeName"] == "n1").await;
    }
    create_pod(&plane, "important", "2", json!({ "priorityClassName": "high" })).await;
    for victim in ["quick", "slow"] {
        let pod =
            plane.wait_for(&format!("{PODS}/{victim}"), |pod| pod["metadata"]["deletionTimestamp"].is_string()).await;
        assert!(has_condition(&pod, "PreemptionByScheduler"), "{pod}");
    }
    plane.delete(&format!("{PODS}/quick?gracePeriodSeconds=0")).await;
    create_pod(&plane, "second", "1", json!({})).await;
    assert_eq!(decision(&plane, "second").await, None);

    drop(first_leader);
    first_run.await.expect("no panic").expect("a clean stop");
    let _second_leader = plane.scheduler("");
    create_pod(&plane, "third", "1", json!({})).await;
    assert_eq!(decision(&plane, "third").await, None);
    plane.delete(&format!("{PODS}/slow?gracePeriodSeconds=0")).await;
    plane.wait_for(&format!("{PODS}/important"), |pod| pod["spec"]["nodeName"] == "n1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_nominated_while_it_waits_for_its_volume_and_outlives_a_preemption() {
    let plane = Plane::start().await;
    plane.add_node("n1").await;
    let priority = json!({ "metadata": { "name": "high" }, "value": 10 });
    plane.create("/apis/scheduling.k8s.io/v1/priorityclasses", priority).await;
    let class = json!({
        "metadata": { "name": "late" }, "provisioner": "disk.example.com", "volumeBindingMode": "WaitForFirstConsumer",
    });
    plane.create("/apis/storage.k8s.io/v1/storageclasses", class).await;
    let spec = json!({
        "storageClassName": "late", "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } },
    });
    let claim = json!({ "metadata": { "name": "data" }, "spec": spec });
    plane.create("/api/v1/namespaces/default/persistentvolumeclaims", claim).await;
    let _scheduler = plane.scheduler("");

    let waiting = format!("{PODS}/waiting");
    let volumes = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }]);
    create_pod(&plane, "waiting", "2", json!({ "volumes": volumes })).await;
    plane.wait_for(&waiting, |pod| pod["status"]["nominatedNodeName"] == "n1").await;

    create_pod(&plane, "important", "2", json!({ "priorityClassName": "high" })).await;
    plane.wait_for(&format!("{PODS}/important"), |pod| pod["spec"]["nodeName"] == "n1").await;
    let is_pending = |pod: &Value| has_condition(pod, "Unschedulable") && pod["status"]["nominatedNodeName"].is_null();
    let pod = plane.wait_for(&waiting, is_pending).await;
    assert!(pod["metadata"]["deletionTimestamp"].is_null(), "{pod}");
}

const PROFILES: &str = "
profiles:
- schedulerName: default-scheduler
- schedulerName: packing
  plugins:
    score: {disabled: [{name: '*'}], enabled: [{name: NodeResourcesFit}]}
  pluginConfig:
  - name: NodeResourcesFit
    args: {scoringStrategy: {type: MostAllocated}}
";

#[tokio::test(flavor = "multi_thread")]
async fn each_profile_schedules_its_own_pods_and_has_its_own_metrics() {
    let plane = Plane::start().await;
    let rejected = plane.scheduler("extenders: [{urlPrefix: x}]").1.await.expect("no panic").expect_err("extenders");
    assert!(rejected.to_string().ends_with("extenders: scheduler extenders are not supported"), "{rejected}");

    plane.add_node("n1").await;
    plane.add_node("n2").await;
    create_pod(&plane, "first", "1", json!({ "nodeName": "n1" })).await;
    let (scheduler, _run) = plane.scheduler(PROFILES);
    create_pod(&plane, "gated", "100m", json!({ "schedulingGates": [{ "name": "wait" }] })).await;
    for (profile, node) in [("packing", "n1"), ("default-scheduler", "n2")] {
        create_pod(&plane, profile, "100m", json!({ "schedulerName": profile })).await;
        assert_eq!(decision(&plane, profile).await.as_deref(), Some(node));
    }
    for series in [
        "scheduler_schedule_attempts_total{profile=\"packing\",result=\"scheduled\"} 1",
        "scheduler_pending_pods{queue=\"gated\"} 1",
        "point_duration_seconds_count{extension_point=\"Bind\",profile=\"packing\",status=\"Success\"}",
        "scheduler_queue_incoming_pods_total{event=\"UnscheduledPodAdd\",queue=\"active\"}",
    ] {
        eventually(series, async || scheduler.scrape("/metrics").await.contains(series).then_some(())).await;
    }
    assert!(scheduler.scrape("/metrics/resources").await.contains(r#"node="n1",pod="first""#));
    assert!(
        scheduler.scrape("/metrics/slis").await.contains(r#"kubernetes_healthcheck{name="readyz",type="readyz"} 1"#)
    );

    plane.patch(&format!("{PODS}/gated"), json!({ "spec": { "schedulingGates": null } })).await;
    assert!(decision(&plane, "gated").await.is_some());
}
