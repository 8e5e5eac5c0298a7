//! Limits that hold across API servers: quotas and disruption budgets.

use http::StatusCode;
use serde_json::{Value, json};

use crate::world::{Api, World, eventually};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const QUOTA: &str = "/api/v1/namespaces/default/resourcequotas";
const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// The first object of a collection as the server's cache has it, by which it admits requests. Without a resourceVersion the store may be asked.
async fn cached(api: &Api, collection: &str) -> Value {
    api.get(&format!("{collection}?resourceVersion=0")).await.1["items"][0].clone()
}

#[tokio::test]
async fn a_quota_is_not_overrun_by_two_servers() {
    let world = World::new();
    let apis = [world.client(&world.server().await, Some("admin")), world.client(&world.server().await, Some("admin"))];

    let hard = json!({"configmaps": "7", "count/configmaps": "50"});
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": hard}});
    assert_eq!(apis[0].post(QUOTA, &quota).await.0, StatusCode::CREATED);

    // What the controller would do.
    let counted = json!({"status": {"hard": hard, "used": {"configmaps": "2", "count/configmaps": "2"}}});
    assert_eq!(apis[0].merge(&format!("{QUOTA}/q/status"), &counted).await.0, StatusCode::OK);
    let is_known = async || cached(&apis[1], QUOTA).await["status"]["hard"]["configmaps"] == "7";
    eventually("the second server knows of the quota", is_known).await;

    let create = |index: usize| {
        let api = apis[index % 2].clone();
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("m{index}")}});
        async move { api.post(MAPS, &map).await }
    };
    let answers = futures::future::join_all((0..16).map(create)).await;

    let (created, refused): (Vec<_>, Vec<_>) = answers.into_iter().partition(|(code, _)| *code == StatusCode::CREATED);
    assert_eq!(created.len(), 5, "{refused:?}");
    for (code, status) in refused {
        assert_eq!(code, StatusCode::FORBIDDEN, "{status}");
        let message = status["message"].as_str().expect("a message");
        let why = "exceeded quota: q, requested: configmaps=1, used: configmaps=7, limited: configmaps=7";
        assert!(message.ends_with(why), "{message}");
    }

    let (_, quota) = apis[0].get(&format!("{QUOTA}/q")).await;
    assert_eq!(quota["status"]["used"], json!({"configmaps": "7", "count/configmaps": "7"}));
}

#[tokio::test]
async fn evictions_spend_a_budget_and_no_more() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;

    for name in ["a", "b"] {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "web"}},
            "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}});
        assert_eq!(api.post(PODS, &pod).await.0, StatusCode::CREATED);
        let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        assert_eq!(api.merge(&format!("{PODS}/{name}/status"), &status).await.0, StatusCode::OK);
    }

    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "b"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}}});
    assert_eq!(api.post(BUDGETS, &budget).await.0, StatusCode::CREATED);
    let counted = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": 1, "currentHealthy": 2,
        "desiredHealthy": 1, "expectedPods": 2}});
    assert_eq!(api.merge(&format!("{BUDGETS}/b/status"), &counted).await.0, StatusCode::OK);
    let is_known = async || cached(&api, BUDGETS).await["status"]["disruptionsAllowed"] == 1;
    eventually("the server knows of the budget", is_known).await;

    let evict = |name: &'static str| {
        let api = api.clone();
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        async move { api.post(&format!("{PODS}/{name}/eviction"), &eviction).await }
    };
    let answers: [(StatusCode, Value); 2] = futures::future::join(evict("a"), evict("b")).await.into();

    let mut codes = answers.each_ref().map(|(code, _)| code.as_u16());
    codes.sort_unstable();
    assert_eq!(codes, [201, 429], "{answers:?}");
    let refused = answers.iter().find(|(code, _)| *code == StatusCode::TOO_MANY_REQUESTS).expect("one is refused");
    assert_eq!(refused.1["details"]["causes"][0]["reason"], "DisruptionBudget", "{}", refused.1);

    let (_, pods) = api.get(PODS).await;
    let going = |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_string();
    let going: Vec<&Value> = pods["items"].as_array().expect("pods").iter().filter(going).collect();
    assert_eq!(going.len(), 1);
    let conditions = going[0]["status"]["conditions"].to_string();
    assert!(conditions.contains("EvictionByEvictionAPI"), "{conditions}");
}
