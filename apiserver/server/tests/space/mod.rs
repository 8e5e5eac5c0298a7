//! One namespace in a store that is nearly full.

use http::StatusCode;
use serde_json::{Value, json};

use crate::world::{Api, World, eventually};

const QUOTA: &str = "--quota-backend-bytes=20000000";
const OBJECT_BYTES: usize = 100_000;

fn maps(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/configmaps")
}

/// With a finalizer, so that its deletion stores a copy.
fn large(number: usize) -> Value {
    let metadata = json!({"name": format!("map-{number}"), "finalizers": ["example.com/held"]});
    json!({"metadata": metadata, "data": {"state": "x".repeat(OBJECT_BYTES)}})
}

/// Gives the namespace so many large objects, and returns a client that may do all and is no administrator.
async fn tenant(admin: &Api, namespace: &str, objects: usize) -> Api {
    admin.create("/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await;
    let binding = json!({"metadata": {"name": "owner"}, "subjects": [{"kind": "User", "name": namespace}],
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}});
    admin.create(&format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/rolebindings"), &binding).await;
    for number in 0..objects {
        admin.create(&maps(namespace), &large(number)).await;
    }

    let tenant = admin.as_user(namespace, &[]);
    let list = format!("{}?limit=1", maps(namespace));
    eventually("the tenant has its permissions", async || tenant.get(&list).await.0 == StatusCode::OK).await;
    tenant
}

/// Rewrites an object until that fails, and returns the failure.
async fn rewrite_until_refused(api: &Api, path: &str) -> (StatusCode, Value) {
    for round in 0..1_000 {
        let response = api.merge(path, &json!({"metadata": {"annotations": {"round": round.to_string()}}})).await;
        if response.0 != StatusCode::OK {
            return response;
        }
    }
    panic!("the loop was never refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loop_on_a_terminating_object_is_refused_and_a_large_quiet_namespace_is_not() {
    let world = World::with_store_flags(&[QUOTA]);
    let servers = [world.server().await, world.server().await];
    let admin = world.client(&servers[0], Some("admin"));
    tenant(&admin, "quiet", 100).await;
    let hot = tenant(&admin, "hot", 1).await;
    let path = format!("{}/map-0", maps("hot"));
    assert_eq!(hot.delete(&path).await.0, StatusCode::OK);

    let (code, refusal) = rewrite_until_refused(&hot, &path).await;

    assert_eq!(code, StatusCode::TOO_MANY_REQUESTS, "{refusal}");
    assert!(refusal["message"].as_str().unwrap().contains("the namespace hot has just written"), "{refusal}");
    let quiet = world.client(&servers[1], Some("admin")).as_user("quiet", &[]);
    quiet.create(&maps("quiet"), &large(100)).await;
    assert_eq!(hot.merge(&path, &json!({"metadata": {"finalizers": null}})).await.0, StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_that_stores_more_than_is_free_waits_and_fails_no_other_write() {
    let world = World::with_store_flags(&[QUOTA]);
    let admin = world.client(&world.server().await, Some("admin"));
    let quiet = tenant(&admin, "quiet", 0).await;
    let careless = tenant(&admin, "careless", 130).await;

    for number in 0..80 {
        let (code, marked) = careless.delete(&format!("{}/map-{number}", maps("careless"))).await;
        assert_eq!(code, StatusCode::OK, "{marked}");
        quiet.create(&maps("quiet"), &json!({"metadata": {"name": format!("small-{number}")}})).await;
    }
}
