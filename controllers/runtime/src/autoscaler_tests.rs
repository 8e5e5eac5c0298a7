//! Where autoscalers get their pods' usage from, and what they wait for.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    engine_tests::start,
    fake::{Fake, POD_METRICS, SUMMARIES},
};

const AUTOSCALER: &str = "horizontal-pod-autoscaler-controller";
const MIB: u64 = 1 << 20;

/// One pod for each 100 MiB.
fn memory() -> Value {
    let target = json!({ "type": "AverageValue", "averageValue": "100Mi" });
    json!({ "type": "Resource", "resource": { "name": "memory", "target": target } })
}

/// An autoscaler, its one pod, and that pod's node, all with this name. The kubelet is silent.
fn put_workload(fake: &Fake, name: &str, metric: &Value, node_readiness: &str) {
    let status = json!({ "conditions": [{ "type": "Ready", "status": node_readiness }] });
    fake.put("nodes", "", json!({ "metadata": { "name": name }, "status": status }));

    let metadata = json!({ "name": name, "uid": name, "labels": { "app": name } });
    let spec = json!({ "nodeName": name, "containers": [{ "name": "c" }] });
    fake.put("pods", "a", json!({ "metadata": metadata, "spec": spec, "status": { "phase": "Running" } }));

    let target = json!({ "apiVersion": "v1", "kind": "ReplicationController", "name": name });
    let spec = json!({ "scaleTargetRef": target, "maxReplicas": 9, "metrics": [metric] });
    fake.put("horizontalpodautoscalers", "a", json!({ "metadata": { "name": name }, "spec": spec }));
}

fn put_summary(fake: &Fake, name: &str, memory_bytes: u64) {
    let container = json!({ "name": "c", "memory": { "workingSetBytes": memory_bytes } });
    let pod = json!({ "podRef": { "uid": name }, "containers": [container] });
    fake.put(SUMMARIES, "", json!({ "metadata": { "name": name }, "pods": [pod] }));
}

fn status(fake: &Fake, name: &str) -> Value {
    let found = fake.of("horizontalpodautoscalers").into_iter().find(|one| one["metadata"]["name"] == name);
    found.unwrap()["status"].clone()
}

fn has_asked_a_kubelet(fake: &Fake) -> bool {
    fake.read(|state| state.audit.iter().any(|request| request.ends_with("nodes/proxy")))
}

#[tokio::test(start_paused = true)]
async fn an_autoscaler_follows_the_metrics_api_while_one_is_installed() {
    let fake = Fake::new();
    put_workload(&fake, "web", &memory(), "True");
    put_summary(&fake, "web", 200 * MIB);
    let containers = json!([{ "name": "c", "usage": { "memory": "300Mi" } }]);
    fake.put(POD_METRICS, "a", json!({ "metadata": { "name": "web" }, "containers": containers }));
    let _cluster = start(&fake, &[AUTOSCALER]);
    let average = |fake: &Fake| status(fake, "web")["currentMetrics"][0]["resource"]["current"]["averageValue"].clone();
    fake.wait_for("the kubelet's figure", |fake| average(fake) == "200Mi").await;

    fake.put("apiservices", "", json!({ "metadata": { "name": "v1beta1.metrics.k8s.io" } }));
    fake.wait_for("the installed server's figure", |fake| average(fake) == "300Mi").await;
    assert_eq!(status(&fake, "web")["desiredReplicas"], 3);

    fake.remove("apiservices", "", "v1beta1.metrics.k8s.io");
    fake.wait_for("the kubelet's figure again", |fake| average(fake) == "200Mi").await;
}

#[tokio::test(start_paused = true)]
async fn silent_kubelets_hold_up_no_other_autoscaler() {
    let fake = Fake::new();
    for number in 0..60 {
        put_workload(&fake, &format!("silent-{number}"), &memory(), "True");
    }
    put_workload(&fake, "web", &memory(), "True");
    let started = Instant::now();
    let _cluster = start(&fake, &[AUTOSCALER]);

    for (replicas, seconds_max) in [(2, 4), (3, 19), (4, 34)] {
        put_summary(&fake, "web", replicas * 100 * MIB);
        fake.wait_for("the next look", |fake| status(fake, "web")["desiredReplicas"] == replicas).await;
        assert!(started.elapsed() <= Duration::from_secs(seconds_max), "{:?}", started.elapsed());
    }
    assert!(status(&fake, "silent-59").to_string().contains("FailedGetResourceMetric"));
}

#[tokio::test(start_paused = true)]
async fn no_kubelet_is_asked_for_an_external_metric_or_on_a_node_that_is_not_ready() {
    let source = json!({ "metric": { "name": "load" }, "target": { "type": "AverageValue", "averageValue": "1" } });
    let external = json!({ "type": "External", "external": source });

    for (metric, node_readiness) in [(external, "True"), (memory(), "Unknown")] {
        let fake = Fake::new();
        put_workload(&fake, "web", &metric, node_readiness);
        let _cluster = start(&fake, &[AUTOSCALER]);

        fake.wait_for("a status", |fake| !status(fake, "web").is_null()).await;
        assert!(!has_asked_a_kubelet(&fake), "{metric}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_rescale_is_reported_although_its_retry_waits_for_the_kubelets() {
    let fake = Fake::new();
    put_workload(&fake, "web", &memory(), "True");
    put_summary(&fake, "web", 300 * MIB);
    fake.fail(Some((Method::PUT, "replicationcontrollers")));
    let _cluster = start(&fake, &[AUTOSCALER]);

    fake.wait_for("the failure", |fake| status(fake, "web").to_string().contains("FailedUpdateScale")).await;
}
