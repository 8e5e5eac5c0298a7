//! Admission policies and match conditions, as clients see them.

mod enforcement;
mod mutating;
mod validating;

use super::world::{Api, World, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const V1: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

/// Creates an object, which must succeed.
async fn create(api: &Api, path: &str, object: Value) -> Value {
    let (code, created) = api.post(path, &object).await;
    assert_eq!(code, StatusCode::CREATED, "{created}");
    created
}

/// Creates an object, which must be rejected with this code; the message.
async fn rejected(api: &Api, path: &str, object: Value, expected: u16) -> String {
    let (code, status) = api.post(path, &object).await;
    assert_eq!(code, expected, "{status}");
    status["message"].as_str().expect("a message").to_owned()
}

fn named(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

fn config_map(name: &str, data: Value) -> Value {
    json!({"metadata": {"name": name}, "data": data})
}

/// `matchConstraints` for one resource in version `v1`.
fn constraints(group: &str, resource: &str, operations: &[&str]) -> Value {
    json!({"resourceRules": [{"apiGroups": [group], "apiVersions": ["v1"], "resources": [resource], "operations": operations}]})
}

fn widget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

/// Serves Widgets in `v1` and `v2`.
async fn define_widgets(api: &Api) {
    let port = json!({"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}});
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "replicas": {"type": "integer"},
        "ports": {"type": "array", "items": port, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}}}}});
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": schema}});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [version("v1"), version("v2")]});
    create(api, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", named("widgets.example.com", spec)).await;
    eventually("widgets are served", async || api.get(WIDGETS).await.0 == StatusCode::OK).await;
}

#[tokio::test]
async fn match_conditions_decide_whether_a_webhook_is_called() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let path = format!("{V1}/validatingwebhookconfigurations");
    // Its Service does not exist, so a call fails.
    let configuration = |expression: &str| {
        json!({"metadata": {"name": "c"}, "webhooks": [{"name": "a.example.com", "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
            "rules": constraints("", "configmaps", &["CREATE"])["resourceRules"],
            "matchConditions": [{"name": "c", "expression": expression}]}]})
    };
    assert!(rejected(&api, &path, configuration("... bad"), 422).await.contains("compilation failed"));
    let condition = "object.data.call == 'yes' && request.operation == 'CREATE' && oldObject == null \
                     && authorizer.requestResource.check('delete').allowed()";
    create(&api, &path, configuration(condition)).await;
    create(&api, MAPS, config_map("skipped", json!({"call": "no"}))).await;
    let message = rejected(&api, MAPS, config_map("called", json!({"call": "yes"})), 500).await;
    assert!(message.contains("failed calling webhook"), "{message}");
    let message = rejected(&api, MAPS, config_map("failed", json!({"other": ""})), 403).await;
    assert!(message.contains("resulted in error: no such key: call"), "{message}");
}
