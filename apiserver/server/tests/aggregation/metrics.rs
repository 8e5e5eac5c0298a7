//! The built-in metrics API, against a mock kubelet.

use super::{api_service, discovered, register, set_up};
use crate::guards::{HERE, admin, node_with_service, pod};
use crate::world::{Mock, World, eventually, json_response};
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";

fn stats(name: &str, nano_cores: u64) -> Value {
    json!({"name": name, "cpu": {"time": "2026-01-01T00:00:00Z", "usageNanoCores": nano_cores}, "memory": {"workingSetBytes": 4096}})
}

#[tokio::test]
async fn usage_comes_from_the_kubelet_of_each_pods_own_node() {
    let world = World::new();
    let api = admin(&world).await;
    let uids: Arc<Mutex<Vec<Value>>> = Arc::default();
    let reported = Arc::clone(&uids);
    let kubelet = Mock::start(&world, "system:node:n1", move |_| {
        let pods: Vec<Value> =
            reported.lock().iter().map(|uid| json!({"podRef": {"uid": uid}, "containers": [stats("c", 7)]})).collect();
        json_response(&json!({"node": stats("", 500), "pods": pods}))
    })
    .await;
    node_with_service(&api, kubelet.port).await;
    api.create("/api/v1/nodes", &json!({"metadata": {"name": "unreachable"}})).await;
    let elsewhere = api.create(&format!("{HERE}/pods"), &pod("q", "unreachable")).await;
    let (_, own) = api.merge(&format!("{HERE}/pods/p"), &json!({"metadata": {"labels": {"app": "a"}}})).await;
    *uids.lock() = vec![own["metadata"]["uid"].clone(), elsewhere["metadata"]["uid"].clone()];
    let count =
        async |path: &str| api.get(&format!("{METRICS}/{path}")).await.1["items"].as_array().expect("a list").len();
    eventually("the pod has metrics", async || count("pods?labelSelector=app%3Da").await == 1).await;

    for (path, expected) in
        [("nodes", 1), ("pods", 1), ("namespaces/other/pods", 0), ("pods?fieldSelector=metadata.name!%3Dp", 0)]
    {
        assert_eq!(count(path).await, expected, "{path}");
    }
    assert_eq!(api.get(&format!("{METRICS}/nodes/n1")).await.1["usage"], json!({"cpu": "500n", "memory": "4Ki"}));
    let (_, metrics) = api.get(&format!("{METRICS}/namespaces/default/pods/p")).await;
    assert_eq!(metrics["containers"], json!([{"name": "c", "usage": {"cpu": "7n", "memory": "4Ki"}}]));
    let (_, table) =
        api.with("accept", "application/json;as=Table;v=v1;g=meta.k8s.io").get(&format!("{METRICS}/pods")).await;
    assert_eq!(table["rows"][0]["cells"], json!(["p", "7n", "4Ki", "10s"]));
    for (path, code) in [
        ("namespaces/default/pods/q", 404),
        ("namespaces/default/nodes", 404),
        ("pods?watch=1", 405),
        ("pods?fieldSelector=a%3Db", 400),
    ] {
        assert_eq!(api.get(&format!("{METRICS}/{path}")).await.0, code, "{path}");
    }
    assert_eq!(api.as_user("alice", &[]).get(&format!("{METRICS}/nodes")).await.0, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn an_api_service_takes_the_built_in_apis_place() {
    let world = World::new();
    let (_, api, mock) = set_up(&world).await;
    let first_resource = async || discovered(&api, "metrics.k8s.io").await[0]["resources"][0].clone();
    assert_eq!(
        (&first_resource().await["resource"], &first_resource().await["verbs"]),
        (&json!("nodes"), &json!(["get", "list"]))
    );
    register(&api, &api_service("metrics.k8s.io", "v1beta1", &mock), "Passed").await;
    assert_eq!(first_resource().await["resource"], "flunders");
    assert_eq!(api.get(&format!("{METRICS}/nodes")).await.1, json!({"from": "the aggregated server"}));
}

#[tokio::test]
async fn the_stable_version_is_served_from_1_37_unless_the_beta_is_replaced() {
    const STABLE: &str = "/apis/metrics.k8s.io/v1";
    let world = World::new();
    let (_, api, mock) = set_up(&world).await;
    let set_version = async |version: &str| {
        let (code, response) = api.put(&format!("/xebec.io/v1/kubernetes?version={version}"), &json!({})).await;
        assert_eq!(code, StatusCode::OK, "{response}");
    };
    let nodes = format!("{STABLE}/nodes");

    set_version("1.36").await;
    assert_eq!(api.get(&nodes).await.0, StatusCode::NOT_FOUND);

    set_version("1.37").await;
    assert_eq!(api.get(&nodes).await.1["apiVersion"], "metrics.k8s.io/v1");
    assert_eq!(api.get(&format!("{METRICS}/nodes")).await.1["apiVersion"], "metrics.k8s.io/v1beta1");
    assert_eq!(api.get("/apis/metrics.k8s.io").await.1["preferredVersion"]["version"], "v1");

    register(&api, &api_service("metrics.k8s.io", "v1beta1", &mock), "Passed").await;
    eventually("v1 is gone", async || api.get(&nodes).await.0 == StatusCode::NOT_FOUND).await;
    assert_eq!(api.get(STABLE).await.0, StatusCode::NOT_FOUND);
}
