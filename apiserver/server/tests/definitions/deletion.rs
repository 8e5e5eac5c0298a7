//! The deletion of a CRD's objects by a master that is behind the others.

use super::super::world::{World, eventually};
use super::{DEFINITIONS, WIDGETS, definition, establish, widget};
use http::StatusCode;
use serde_json::json;

const DEFINITION_KEY: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const REUSED_KEY: &str = "/registry/example.com/widgets/default/reused";
/// Objects that the master deletes before it comes to the reused name, while the test replaces the CRD.
const EARLIER_OBJECTS: usize = 200;

#[tokio::test]
async fn a_slow_master_deletes_no_object_of_a_definition_that_was_created_again() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let widgets = definition(&json!({"type": "object"}));
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let is_gone = async |path: &str| api.get(path).await.0 == StatusCode::NOT_FOUND;

    // Another incarnation of the CRD and of one object, as the store holds them.
    establish(&api, &widgets).await;
    let other = api.create(WIDGETS, &widget("reused", &json!({}))).await;
    let other_definition = world.stored(DEFINITION_KEY).await.expect("stored");
    let other_object = world.stored(REUSED_KEY).await.expect("stored");
    assert_eq!(api.delete(&path).await.0, StatusCode::OK);
    eventually("the definition is gone", async || is_gone(&path).await).await;

    // Objects are deleted in the order of their names.
    establish(&api, &widgets).await;
    for index in 0..EARLIER_OBJECTS {
        api.create(WIDGETS, &widget(&format!("earlier-{index}"), &json!({}))).await;
    }
    api.create(WIDGETS, &widget("reused", &json!({}))).await;
    assert_eq!(api.delete(&path).await.0, StatusCode::OK);
    eventually("the deletion has begun", async || is_gone(&format!("{WIDGETS}/earlier-0")).await).await;

    // What other masters would have written, had they finished the deletion and then served the new creations.
    world.store(DEFINITION_KEY, other_definition.into()).await;
    world.store(REUSED_KEY, other_object.into()).await;

    // Each deletion compares the CRD, so the count is final. The master has time for as many writes as it had objects left.
    let count = async || api.get(WIDGETS).await.1["items"].as_array().map(Vec::len);
    let left = count().await;
    for index in 0..EARLIER_OBJECTS {
        api.create(super::super::MAPS, &super::super::map(&format!("meanwhile-{index}"))).await;
    }
    assert_eq!(count().await, left);

    let kept = world.stored(REUSED_KEY).await.expect("the new object stays");
    let kept: serde_json::Value = serde_json::from_slice(&kept).expect("JSON");
    assert_eq!(kept["metadata"]["uid"], other["metadata"]["uid"]);
}

#[tokio::test]
async fn a_definition_takes_along_more_objects_than_fit_in_a_page() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    establish(&api, &definition(&json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}))).await;
    for index in 0..10 {
        api.create(WIDGETS, &widget(&format!("large-{index}"), &json!({"state": "a".repeat(1_000_000)}))).await;
    }
    let last_key = "/registry/example.com/widgets/default/large-9";
    assert!(world.stored(last_key).await.is_some_and(|stored| stored.len() > 1_000_000));

    assert_eq!(api.delete(&format!("{DEFINITIONS}/widgets.example.com")).await.0, StatusCode::OK);

    eventually("the definition is gone", async || world.stored(DEFINITION_KEY).await.is_none()).await;
    assert!(world.stored(last_key).await.is_none());
}
