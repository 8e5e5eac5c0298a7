//! What schemas do to objects, and what they must be.

use super::super::world::{World, eventually};
use super::{DEFINITIONS, WIDGETS, apply, definition, establish, widget};
use http::{Method, StatusCode};
use serde_json::{Value, json};

#[tokio::test]
async fn objects_are_pruned_defaulted_and_held_to_their_schema() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let spec = json!({"type": "object", "required": ["size"],
        "x-kubernetes-validations": [{"rule": "self.size >= oldSelf.size", "message": "widgets never shrink"}],
        "properties": {
            "size": {"type": "integer", "minimum": 1, "maximum": 9},
            "color": {"type": "string", "enum": ["red", "blue"], "default": "red"},
            "port": {"x-kubernetes-int-or-string": true},
            "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    establish(&api, &definition(&spec)).await;

    let lax = widget("a", &json!({"size": 2, "foo": 1, "any": {"bar": 1}, "port": "http"}));
    let strict = format!("{WIDGETS}?fieldValidation=Strict");
    let (code, refusal) = api.post(&strict, &lax).await;
    assert_eq!(code, StatusCode::BAD_REQUEST);
    let words = "strict decoding error: unknown field \"spec.foo\"";
    assert!(refusal["message"].as_str().is_some_and(|message| message.contains(words)), "{refusal}");
    let answer =
        api.send(Method::POST, &format!("{WIDGETS}?dryRun=All"), "application/json", lax.to_string().into()).await;
    assert_eq!(answer.headers()["warning"], "299 - \"unknown field \\\"spec.foo\\\"\"");
    let mut held = widget("a", &json!({"size": 2}));
    held["metadata"]["finalizers"] = json!(["hold"]);
    let answer =
        api.send(Method::POST, &format!("{WIDGETS}?dryRun=All"), "application/json", held.to_string().into()).await;
    assert!(
        answer.headers()["warning"]
            .to_str()
            .is_ok_and(|text| text.contains("prefer a domain-qualified finalizer name"))
    );
    let (code, created) = api.post(&format!("{WIDGETS}?fieldValidation=Ignore"), &lax).await;
    assert_eq!(code, StatusCode::CREATED, "{created}");
    assert_eq!(created["spec"], json!({"size": 2, "color": "red", "any": {"bar": 1}, "port": "http"}));

    for (spec, cause) in [
        (json!({}), ("spec.size", "FieldValueRequired", "Required value")),
        (
            json!({"size": 10}),
            (
                "spec.size",
                "FieldValueInvalid",
                "Invalid value: 10: spec.size in body should be less than or equal to 9",
            ),
        ),
        (
            json!({"size": "x"}),
            (
                "spec.size",
                "FieldValueTypeInvalid",
                "Invalid value: \"string\": spec.size in body must be of type integer: \"string\"",
            ),
        ),
        (
            json!({"size": 1, "color": "green"}),
            (
                "spec.color",
                "FieldValueNotSupported",
                "Unsupported value: \"green\": supported values: \"red\", \"blue\"",
            ),
        ),
    ] {
        let (code, refusal) = api.post(WIDGETS, &widget("b", &spec)).await;
        assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY, "{refusal}");
        let found = &refusal["details"]["causes"][0];
        let (field, reason, message) = cause;
        assert_eq!(
            (&found["field"], &found["reason"], &found["message"]),
            (&json!(field), &json!(reason), &json!(message))
        );
    }
    let one = format!("{WIDGETS}/a");
    let (code, refusal) = api.merge(&one, &json!({"spec": {"size": 1}})).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(refusal["message"].as_str().is_some_and(|text| text.contains("widgets never shrink")), "{refusal}");
    assert_eq!(api.merge(&one, &json!({"spec": {"size": 3}})).await.0, StatusCode::OK);
    let unknown = json!({"apiVersion": "example.com/v1", "kind": "Widget", "spec": {"foo": 1}});
    let (code, refusal) = apply(&api, &one, &unknown).await;
    assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR);
    assert!(refusal["message"].as_str().is_some_and(|text| text.contains(".spec.foo: field not declared in schema")));
}

#[tokio::test]
async fn definitions_that_cannot_be_served_are_refused() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let sound = definition(&json!({"type": "object"}));
    let schema = "/spec/versions/0/schema/openAPIV3Schema";

    for (at, value, field) in [
        ("/metadata/name", json!("gadgets.example.com"), "metadata.name"),
        ("/spec/versions/0/storage", json!(false), "spec.versions"),
        ("/spec/versions/0/schema", Value::Null, "spec.versions[0].schema.openAPIV3Schema"),
        (&format!("{schema}/properties/spec"), json!({}), "spec.validation.openAPIV3Schema.properties[spec].type"),
        (
            &format!("{schema}/properties/spec"),
            json!({"type": "object", "x-kubernetes-validations": [{"rule": "self.nothing == 1"}]}),
            "spec.validation.openAPIV3Schema.properties[spec].x-kubernetes-validations[0].rule",
        ),
    ] {
        let mut faulty = sound.clone();
        *faulty.pointer_mut(at).expect("a field") = value;
        let (code, refusal) = api.post(DEFINITIONS, &faulty).await;
        assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY, "{at}: {refusal}");
        let causes = refusal["details"]["causes"].as_array().expect("causes");
        assert!(causes.iter().any(|cause| cause["field"] == field), "{at}: {refusal}");
    }

    establish(&api, &sound).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let (code, refusal) = api.merge(&path, &json!({"spec": {"scope": "Cluster"}})).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    assert_eq!(refusal["details"]["causes"][0]["field"], "spec.scope", "{refusal}");
}

#[tokio::test]
async fn schemas_are_published_for_explain_and_clients() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let size = json!({"type": "integer", "description": "How big it is."});
    establish(&api, &definition(&json!({"type": "object", "properties": {"size": size}}))).await;
    eventually("the index lists it", async || {
        api.get("/openapi/v3").await.1["paths"]["apis/example.com/v1"].is_object()
    })
    .await;
    let (_, index) = api.get("/openapi/v3").await;
    let path = index["paths"]["apis/example.com/v1"]["serverRelativeURL"].as_str().expect("a path").to_owned();
    let (code, document) = api.get(&path).await;
    assert_eq!(code, StatusCode::OK);
    let published = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(published["properties"]["spec"]["properties"]["size"], size);
    assert_eq!(
        published["x-kubernetes-group-version-kind"],
        json!([{"group": "example.com", "version": "v1", "kind": "Widget"}])
    );
    assert!(document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}"]["patch"].is_object());
    let (_, old) = api.get("/openapi/v2").await;
    assert_eq!(old["definitions"]["com.example.v1.Widget"]["properties"]["spec"]["properties"]["size"], size);
}
