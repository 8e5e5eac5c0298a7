//! API Priority and Fairness, and the request deadline.

use crate::guards::HERE;
use crate::world::{Mock, World, eventually};
use http::{Method, StatusCode};
use serde_json::json;

const FLOW_CONTROL: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

#[tokio::test]
async fn a_flood_of_slow_requests_keeps_no_node_from_renewing_its_lease() {
    let world = World::new();
    let url = world.server_with(&["--max-requests-inflight=10", "--max-mutating-requests-inflight=10"]).await;
    let admin = world.client(&url, Some("admin"));
    let silent = Mock::start(&world, "hook", |_| None).await;
    let mut webhook = crate::webhooks::webhook("slow", &silent, "/", &["configmaps"]);
    webhook["timeoutSeconds"] = json!(30);
    crate::webhooks::configure(&admin, "validating", &[webhook]).await;
    let binding = json!({"metadata": {"name": "alice"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "alice"}]});
    admin.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    let alice = world.client(&url, Some("alice"));
    let maps = format!("{HERE}/configmaps");
    eventually("alice has her role", async || alice.get(&maps).await.0 == StatusCode::OK).await;

    let mut flood = tokio::task::JoinSet::new();
    for _ in 0..400 {
        let alice = alice.clone();
        let maps = maps.clone();
        flood.spawn(async move { alice.post(&maps, &crate::map("m")).await.0 });
    }
    // The first to end is one that found its queue full.
    assert_eq!(flood.join_next().await.expect("a request").expect("a response"), StatusCode::TOO_MANY_REQUESTS);
    let node = admin.as_user("system:node:n1", &["system:nodes"]);
    node.create("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", &json!({"metadata": {"name": "n1"}}))
        .await;
    let (code, status) = admin.post(&format!("{maps}?timeout=100ms"), &crate::map("m")).await;
    assert_eq!((code, &status["reason"]), (StatusCode::GATEWAY_TIMEOUT, &json!("Timeout")));
}

#[tokio::test]
async fn the_response_to_a_renewal_has_the_clusters_version() {
    let world = World::new();
    let admin = world.client(&world.server().await, Some("admin"));
    let node = admin.as_user("system:node:n1", &["system:nodes"]);
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    node.create(leases, &json!({"metadata": {"name": "n1"}})).await;

    let patch = json!({"spec": {"holderIdentity": "n1"}}).to_string();
    let renewed = node.send(Method::PATCH, &format!("{leases}/n1"), "application/merge-patch+json", patch.into()).await;

    let reported = renewed.headers()[xebec_api::MINOR_VERSION_HEADER].to_str().expect("digits");
    assert_eq!(admin.get("/version").await.1["minor"], reported);
}

#[tokio::test]
async fn a_stored_flow_schema_takes_effect_once_its_level_exists() {
    let world = World::new();
    let url = world.server().await;
    let admin = world.client(&url, Some("admin"));
    let alice = world.client(&url, Some("alice"));
    let schema = json!({"metadata": {"name": "alice"}, "spec": {"priorityLevelConfiguration": {"name": "own"}, "matchingPrecedence": 50,
        "rules": [{"subjects": [{"kind": "User", "user": {"name": "alice"}}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]}]}});
    admin.create(&format!("{FLOW_CONTROL}/flowschemas"), &schema).await;
    let dangling = async || {
        admin.get(&format!("{FLOW_CONTROL}/flowschemas/alice")).await.1["status"]["conditions"][0]["status"].clone()
    };
    eventually("the schema is reported as dangling", async || dangling().await == "True").await;
    let level = json!({"metadata": {"name": "own"},
        "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 1, "limitResponse": {"type": "Reject"}}}});
    let level = admin.create(&format!("{FLOW_CONTROL}/prioritylevelconfigurations"), &level).await;
    eventually("the schema is in effect", async || dangling().await == "False").await;
    let response = alice.send(Method::GET, "/version", "", bytes::Bytes::new()).await;
    assert_eq!(response.headers()["x-kubernetes-pf-prioritylevel-uid"], level["metadata"]["uid"].as_str().unwrap());
}
