//! Definitions that change while there are objects.

use super::super::world::{World, eventually};
use super::{DEFINITIONS, WIDGETS, apply, condition, definition, establish, widget};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";

async fn json_patch(api: &super::Api, path: &str, operations: &Value) -> (StatusCode, Value) {
    api.call(Method::PATCH, path, "application/json-patch+json", operations.to_string()).await
}

#[tokio::test]
async fn defaults_that_come_later_are_read_and_those_that_were_stored_stay() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let text = json!({"type": "string"});
    establish(&api, &definition(&json!({"type": "object", "properties": {"a": text, "b": text}}))).await;
    assert_eq!(api.post(WIDGETS, &widget("one", &json!({}))).await.0, StatusCode::CREATED);
    let mut watch = api.lines(Method::GET, &format!("{WIDGETS}?watch=1")).await;
    assert_eq!(watch.next().await.expect("an event")["object"]["spec"], json!({}));
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let (code, changed) =
        json_patch(&api, DEFINITION, &json!([{"op": "add", "path": format!("{spec}/a/default"), "value": "A"}])).await;
    assert_eq!(code, StatusCode::OK, "{changed}");
    eventually("the default is read", async || api.get(&format!("{WIDGETS}/one")).await.1["spec"]["a"] == "A").await;
    assert_eq!(watch.next().await, None, "who watches has to see objects as they are now");
    assert_eq!(api.post(WIDGETS, &widget("two", &json!({}))).await.1["spec"], json!({"a": "A"}));
    let operations = json!([{"op": "remove", "path": format!("{spec}/a/default")},
        {"op": "add", "path": format!("{spec}/b/default"), "value": "B"}]);
    assert_eq!(json_patch(&api, DEFINITION, &operations).await.0, StatusCode::OK);
    eventually("the other default is read", async || api.get(&format!("{WIDGETS}/two")).await.1["spec"]["b"] == "B")
        .await;
    assert_eq!(api.get(&format!("{WIDGETS}/two")).await.1["spec"], json!({"a": "A", "b": "B"}));
}

#[tokio::test]
async fn what_became_invalid_may_stay_but_not_change() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    let list = |keyed: bool, item: Value| {
        let mut list = json!({"type": "array", "items": {"type": "object", "required": ["key"],
            "properties": {"key": {"type": "string"}, "field": item}}});
        if keyed {
            list["x-kubernetes-list-type"] = json!("map");
            list["x-kubernetes-list-map-keys"] = json!(["key"]);
        }
        list
    };
    let schema = |item: &Value| json!({"type": "object", "properties": {"field": item, "keyed": list(true, item.clone()), "atomic": list(false, item.clone())}});
    establish(&api, &definition(&schema(&json!({"type": "string"})))).await;

    let items = json!([{"key": "x", "field": "foo"}]);
    let object = widget("a", &json!({"field": "foo", "keyed": items, "atomic": items}));
    assert_eq!(apply(&api, &format!("{WIDGETS}/a"), &object).await.0, StatusCode::CREATED);

    let strict = json!({"type": "string", "enum": ["bar"], "x-kubernetes-validations": [{"rule": "self != 'foo'", "message": "no foo"}]});
    let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    let (code, changed) =
        json_patch(&api, DEFINITION, &json!([{"op": "replace", "path": path, "value": schema(&strict)}])).await;
    assert_eq!(code, StatusCode::OK, "{changed}");
    eventually("the schema is in force", async || {
        api.post(&format!("{WIDGETS}?dryRun=All"), &widget("b", &json!({"field": "foo"}))).await.0
            == StatusCode::UNPROCESSABLE_ENTITY
    })
    .await;

    let one = format!("{WIDGETS}/a");
    let (code, labelled) = api.merge(&one, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(code, StatusCode::OK, "{labelled}");

    let more = json!([{"key": "x", "field": "foo"}, {"key": "y", "field": "bar"}]);
    let (code, grown) = api.merge(&one, &json!({"spec": {"keyed": more}})).await;
    assert_eq!(code, StatusCode::OK, "{grown}");

    // Items without keys cannot be told from new ones.
    let (code, refusal) = api.merge(&one, &json!({"spec": {"atomic": more}})).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    assert_eq!(refusal["details"]["causes"][0]["field"], "spec.atomic[0].field", "{refusal}");
}

#[tokio::test]
async fn the_status_of_a_definition_is_written_by_others_and_kept_true() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    establish(&api, &definition(&json!({"type": "object"}))).await;

    let status = format!("{DEFINITION}/status");
    let (code, mut read) = api.get(&status).await;
    assert_eq!(code, StatusCode::OK);

    // Without a type, as upstream's own test has it.
    let conditions = read["status"]["conditions"].as_array_mut().expect("conditions");
    conditions.push(json!({"type": "", "status": "", "message": "updated"}));
    let (code, updated) = api.put(&status, &read).await;
    let said = |object: &Value, message: &str| {
        object["status"]["conditions"].as_array().is_some_and(|all| all.iter().any(|one| one["message"] == message))
    };
    assert!(code == StatusCode::OK && said(&updated, "updated"), "{updated}");

    let operations = json!([{"op": "add", "path": "/status/conditions", "value": [{"message": "patched"}]}]);
    let (code, patched) = json_patch(&api, &status, &operations).await;
    assert!(code == StatusCode::OK && said(&patched, "patched"), "{patched}");

    eventually("it is established again", async || {
        condition(&api.get(DEFINITION).await.1, "Established")["status"] == "True"
    })
    .await;
    assert!(said(&api.get(DEFINITION).await.1, "patched"));
    assert_eq!(api.post(WIDGETS, &widget("a", &json!({}))).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn many_definitions_go_by_their_label() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for number in 0..3 {
        let mut defined = definition(&json!({"type": "object"}));
        let names = json!({"plural": format!("things{number}"), "kind": format!("Thing{number}")});
        defined["metadata"] =
            json!({"name": format!("things{number}.example.com"), "labels": {"go": (number > 0).to_string()}});
        defined["spec"]["names"] = names;
        establish(&api, &defined).await;
    }
    let (_, chosen) = api.get(&format!("{DEFINITIONS}?labelSelector=go%3Dtrue")).await;
    assert_eq!(chosen["items"].as_array().map(Vec::len), Some(2));
    assert_eq!(api.delete(&format!("{DEFINITIONS}?labelSelector=go%3Dtrue")).await.0, StatusCode::OK);
    eventually("they are gone", async || api.get(DEFINITIONS).await.1["items"].as_array().map(Vec::len) == Some(1))
        .await;
    assert_eq!(api.get("/apis/example.com/v1/namespaces/default/things0").await.0, StatusCode::OK);
}

#[tokio::test]
async fn built_in_objects_do_not_go_with_a_definition_that_has_their_place() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    establish(&api, &definition(&json!({"type": "object"}))).await;
    let mut overlapping = definition(&json!({"type": "object"}));
    let approval = json!({"api-approved.kubernetes.io": "unapproved, a test"});
    overlapping["metadata"] =
        json!({"name": "customresourcedefinitions.apiextensions.k8s.io", "annotations": approval});
    overlapping["spec"]["group"] = json!("apiextensions.k8s.io");
    overlapping["spec"]["names"] = json!({"plural": "customresourcedefinitions", "kind": "Odd"});
    establish(&api, &overlapping).await;
    let path = format!("{DEFINITIONS}/customresourcedefinitions.apiextensions.k8s.io");
    assert_eq!(api.delete(&path).await.0, StatusCode::OK);
    eventually("it is gone", async || api.get(&path).await.0 == StatusCode::NOT_FOUND).await;
    assert!(api.get(DEFINITION).await.1["metadata"]["deletionTimestamp"].is_null());
    assert_eq!(api.post(WIDGETS, &widget("a", &json!({}))).await.0, StatusCode::CREATED);
}
