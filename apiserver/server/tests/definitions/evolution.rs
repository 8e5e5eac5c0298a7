//! Stored objects and their managers, while the CRD's schemas and versions change.

use super::{DEFINITIONS, WIDGETS, condition, definition, establish, widget};
use crate::guards::admin;
use crate::histories::{apply_as, entry};
use crate::world::{Api, World, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const A: &str = "/apis/example.com/v1/namespaces/default/widgets/a";
const A_IN_V2: &str = "/apis/example.com/v2/namespaces/default/widgets/a";

fn with_fields(properties: Value) -> Value {
    definition(&json!({"type": "object", "properties": properties}))
}

/// Replaces the CRD's spec, and waits until it is served: a new short name shows that.
async fn change(api: &Api, mut crd: Value) {
    crd["spec"]["names"]["shortNames"] = json!(["changed"]);
    let (code, status) = api.merge(&format!("{DEFINITIONS}/widgets.example.com"), &json!({"spec": crd["spec"]})).await;
    assert_eq!(code, StatusCode::OK, "{status}");
    eventually("it is served", async || api.get("/apis/example.com/v1").await.1.to_string().contains("changed")).await;
}

#[tokio::test]
async fn the_owner_of_an_item_owns_the_list_once_it_is_atomic() {
    let world = World::new();
    let api = admin(&world).await;
    let tags = |kind| json!({"tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": kind}});
    establish(&api, &with_fields(tags("set"))).await;
    apply_as(&api, "one", A, &widget("a", &json!({"tags": ["a"]}))).await;

    change(&api, with_fields(tags("atomic"))).await;
    let (code, status) = apply_as(&api, "two", A, &widget("a", &json!({"tags": ["b"]}))).await;
    assert_eq!((code, &status["details"]["causes"][0]["field"]), (StatusCode::CONFLICT, &json!(".spec.tags")));
}

#[tokio::test]
async fn a_new_default_is_stored_by_the_next_update_and_only_once() {
    let world = World::new();
    let api = admin(&world).await;
    establish(&api, &with_fields(json!({}))).await;
    let created = api.create(WIDGETS, &widget("a", &json!({}))).await;

    change(&api, with_fields(json!({"size": {"type": "integer", "default": 2}}))).await;
    let (_, first) = api.merge(A, &json!({})).await;
    assert_ne!(first["metadata"]["resourceVersion"], created["metadata"]["resourceVersion"]);
    assert_eq!(first["metadata"]["generation"], 1);
    assert_eq!(api.merge(A, &json!({})).await.1, first);
}

#[tokio::test]
async fn a_read_has_the_defaults_of_the_stored_version_only() {
    let world = World::new();
    let api = admin(&world).await;
    let defaulting = |field: &str| {
        let mut fields = json!({"old": {"type": "integer"}, "new": {"type": "integer"}});
        fields[field]["default"] = 1.into();
        with_fields(fields)
    };
    establish(&api, &with_fields(json!({}))).await;
    api.create(WIDGETS, &widget("a", &json!({}))).await;

    let mut crd = defaulting("old");
    let mut v2 = defaulting("new")["spec"]["versions"][0].take();
    (v2["name"], v2["storage"]) = (json!("v2"), json!(false));
    xebec_api::meta::push(&mut crd, &["spec", "versions"], v2);
    change(&api, crd).await;

    assert_eq!(api.get(A_IN_V2).await.1["spec"], json!({"old": 1}));
    let (_, list) = api.get("/apis/example.com/v2/widgets?resourceVersion=0").await;
    assert_eq!(list["items"][0]["spec"], json!({"old": 1}));
    assert_eq!(api.merge(A_IN_V2, &json!({})).await.1["spec"], json!({"old": 1, "new": 1}));
}

#[tokio::test]
async fn an_applied_configuration_is_held_to_the_schema() {
    let world = World::new();
    let api = admin(&world).await;
    let set = json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"});
    let mut crd = with_fields(json!({"size": {"type": "integer"},
        "atom": {"type": "object", "x-kubernetes-map-type": "atomic", "properties": {"set": set}},
        "open": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"inner": {"type": "object"}}}}));
    crd["spec"]["versions"][0]["subresources"] = json!({"status": {}});
    establish(&api, &crd).await;
    let unknown = widget("a", &json!({"unknown": 1}));
    assert_eq!(apply_as(&api, "one", &format!("{A}/status"), &unknown).await.0, StatusCode::NOT_FOUND);
    apply_as(&api, "one", A, &widget("a", &json!({"size": 2}))).await;

    for (spec, expected) in [
        (json!({"size": 2.0}), 200),
        (json!({"size": "many"}), 500),
        (json!({"atom": null}), 422),
        (json!({"atom": {"set": ["a", "a"]}}), 500),
        (json!({"open": {"inner": {"unknown": 1}}}), 200),
        (json!({"unknown": 1}), 500),
    ] {
        let (code, response) = apply_as(&api, "two", A, &widget("a", &spec)).await;
        assert_eq!(code, expected, "{spec}: {response}");
    }
}

#[tokio::test]
async fn a_first_apply_to_the_status_gives_the_spec_no_owner() {
    let world = World::new();
    let api = admin(&world).await;
    let mut crd = with_fields(json!({"size": {"type": "integer"}}));
    crd["spec"]["versions"][0]["subresources"] = json!({"status": {}});
    establish(&api, &crd).await;
    api.create(WIDGETS, &widget("a", &json!({"size": 1}))).await;
    api.merge(&format!("{A}/status"), &json!({"status": {"replicas": 1}})).await;
    api.merge(A, &json!({"metadata": {"managedFields": [{}]}})).await;

    let mut status = widget("a", &json!({}));
    status["status"] = json!({"selector": "a=b"});
    let (_, object) = apply_as(&api, "one", &format!("{A}/status"), &status).await;
    assert_eq!(entry(&object, "before-first-apply")["fieldsV1"], json!({"f:status": {".": {}, "f:replicas": {}}}));
}

#[tokio::test]
async fn a_deprecated_version_warns_of_itself_and_a_deletion_reports_its_progress() {
    let world = World::new();
    let api = admin(&world).await;
    let mut crd = with_fields(json!({}));
    crd["spec"]["versions"][0]["deprecated"] = true.into();
    establish(&api, &crd).await;
    let mut held = widget("a", &json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/a"]);
    api.create(WIDGETS, &held).await;

    let response = api.send(Method::GET, &format!("{A}/scale"), "", Default::default()).await;
    assert_eq!((response.status(), response.headers().contains_key("warning")), (StatusCode::NOT_FOUND, true));
    assert_eq!(api.delete(&format!("{WIDGETS}?dryRun=All")).await.1["metadata"]["continue"], "");

    let path = format!("{DEFINITIONS}/widgets.example.com");
    api.delete(&path).await;
    eventually("the deletion is in progress", async || {
        condition(&api.get(&path).await.1, "Terminating")["reason"] == "InstanceDeletionInProgress"
    })
    .await;
}
