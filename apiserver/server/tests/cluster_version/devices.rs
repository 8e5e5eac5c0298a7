//! What follows the version in dynamic resource allocation: permissions, DeviceTaintRules and quotas.

use super::{ALPHA_RULES, STABLE_RULES, set_version, taint_rule};
use crate::world::{Api, World, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";

fn claim(name: &str) -> Value {
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}})
}

async fn has_rule_for(api: &Api, role: &str, resource: &str) -> bool {
    api.get(&format!("{ROLES}/{role}")).await.1["rules"].to_string().contains(&format!("\"{resource}\""))
}

#[tokio::test]
async fn roles_follow_the_version_and_only_the_binding_permission_allocates() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let protection = "system:controller:pvc-protection-controller";
    assert!(!has_rule_for(&api, "system:kube-scheduler", "resourceclaims/binding").await);
    assert!(!has_rule_for(&api, protection, "persistentvolumeclaims/status").await);

    let rule = json!({"apiGroups": ["resource.k8s.io"], "resources": ["resourceclaims/status"], "verbs": ["patch"]});
    api.create(ROLES, &json!({"metadata": {"name": "driver"}, "rules": [rule]})).await;
    let binding = json!({"metadata": {"name": "driver"}, "subjects": [{"kind": "User", "name": "driver"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "driver"}});
    api.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;

    let allocate = async |user: &str, name: &str| {
        let status = json!({"status": {"allocation": {}}});
        api.as_user(user, &[]).merge(&format!("{CLAIMS}/{name}/status"), &status).await
    };
    api.create(CLAIMS, &claim("a")).await;
    api.create(CLAIMS, &claim("b")).await;
    eventually("the status is enough", async || allocate("driver", "a").await.0 == StatusCode::OK).await;

    set_version(&api, "1.37").await;
    assert!(has_rule_for(&api, "system:kube-scheduler", "resourceclaims/binding").await);
    let (code, refusal) = allocate("driver", "b").await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(refusal["message"].as_str().unwrap().contains("resourceclaims/binding"), "{refusal}");
    eventually("the scheduler allocates", async || allocate("system:kube-scheduler", "b").await.0 == StatusCode::OK)
        .await;

    let is_switched_on = async || has_rule_for(&api, protection, "persistentvolumeclaims/status").await;
    eventually("a switched rule comes", async || is_switched_on().await).await;
    set_version(&api, "1.35").await;
    eventually("a switched rule goes", async || !is_switched_on().await).await;
    assert!(has_rule_for(&api, "system:kube-scheduler", "resourceclaims/binding").await);
}

#[tokio::test]
async fn a_taint_rule_gets_a_time_and_a_warning_only_where_it_has_no_effect() {
    let world = World::new();
    let warns = async |api: &Api, name: &str| {
        let response =
            api.send(Method::POST, ALPHA_RULES, "application/json", taint_rule(name).to_string().into()).await;
        assert_eq!(response.status(), StatusCode::CREATED);
        response.headers().get_all("warning").iter().any(|warning| warning.to_str().unwrap().contains("has no effect"))
    };

    let api = world.client(&world.server().await, Some("admin"));
    assert!(warns(&api, "a").await);
    set_version(&api, "1.37").await;
    assert!(!warns(&api, "b").await);
    assert!(api.get(&format!("{STABLE_RULES}/b")).await.1["spec"]["taint"]["timeAdded"].is_string());

    let without = world.client(&world.server_with(&["--feature-gates=DRADeviceTaintRules=false"]).await, Some("admin"));
    assert!(warns(&without, "c").await);
    assert_eq!(without.get(STABLE_RULES).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_gang_is_stored_with_a_warning() {
    const WORKLOADS: &str = "/apis/scheduling.k8s.io/v1alpha1/namespaces/default/workloads";
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let groups = json!([{"name": "all", "policy": {"gang": {"minCount": 3}}}]);
    let gang = json!({"metadata": {"name": "train"}, "spec": {"podGroups": groups}});

    let response = api.send(Method::POST, WORKLOADS, "application/json", gang.to_string().into()).await;

    assert_eq!(response.status(), StatusCode::CREATED);
    let expected = "299 - \"a Workload is stored, but has no effect: the feature GenericWorkload is off\"";
    assert!(response.headers().get_all("warning").iter().any(|warning| warning == expected));
}

#[tokio::test]
async fn a_claim_is_charged_under_the_extended_resource_of_its_class() {
    let world = World::new();
    let api = world.client(&world.server_with(&["--emulated-version=1.36"]).await, Some("admin"));
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}});
    api.create("/apis/resource.k8s.io/v1/deviceclasses", &class).await;

    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let hard = json!({"requests.example.com/gpu": "0"});
    api.create(quotas, &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await;
    api.merge(&format!("{quotas}/q/status"), &json!({"status": {"hard": hard, "used": hard}})).await;

    eventually("the quota refuses a claim", async || {
        let refusal = api.post(&format!("{CLAIMS}?dryRun=All"), &claim("a")).await.1;
        refusal["message"].as_str().is_some_and(|message| message.contains("requested: requests.example.com/gpu=1"))
    })
    .await;
}

#[tokio::test]
async fn the_watch_cache_selects_slices_by_their_pool() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let slices = "/apis/resource.k8s.io/v1/resourceslices";
    for name in ["a", "b"] {
        let pool = json!({"name": name, "generation": 1, "resourceSliceCount": 1});
        let spec = json!({"driver": "gpu.example.com", "allNodes": true, "pool": pool});
        api.create(slices, &json!({"metadata": {"name": name}, "spec": spec})).await;
    }

    let (_, listed) = api.get(&format!("{slices}?fieldSelector=spec.pool.name%3Db")).await;
    let names: Vec<_> = listed["items"].as_array().unwrap().iter().map(|slice| &slice["metadata"]["name"]).collect();
    assert_eq!(names, ["b"]);
}
