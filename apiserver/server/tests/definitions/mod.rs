//! CustomResourceDefinitions and the resources that they define, as clients see them.

mod changes;
mod conversion;
mod deletion;
mod evolution;
mod migration;
mod schemas;
mod serving;

use super::world::{Api, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

/// The CRD of Widgets, with this schema for `spec`.
pub fn definition(spec: &Value) -> Value {
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": {"type": "object",
        "properties": {"replicas": {"type": "integer"}, "selector": {"type": "string"}}}}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
    "metadata": {"name": "widgets.example.com"},
    "spec": {"group": "example.com", "scope": "Namespaced",
        "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "shortNames": ["wd"], "categories": ["all"]},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
}

fn widget(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let conditions = object["status"]["conditions"].as_array();
    conditions.and_then(|all| all.iter().find(|one| one["type"] == kind)).unwrap_or(&Value::Null)
}

/// Creates a CRD and waits until it is established.
async fn establish(api: &Api, definition: &Value) {
    let (code, created) = api.post(DEFINITIONS, definition).await;
    assert_eq!(code, StatusCode::CREATED, "{created}");
    let path = format!("{DEFINITIONS}/{}", definition["metadata"]["name"].as_str().expect("a name"));
    eventually("the definition is established", async || {
        condition(&api.get(&path).await.1, "Established")["status"] == "True"
    })
    .await;
}

/// Server-side apply as the manager `me`.
async fn apply(api: &Api, path: &str, config: &Value) -> (StatusCode, Value) {
    let path = format!("{path}?fieldManager=me");
    api.call(Method::PATCH, &path, "application/apply-patch+yaml", config.to_string()).await
}
