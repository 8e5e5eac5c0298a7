//! `/xebec.io/v1/selfcheck`.

use crate::webhooks::{configure, setup, webhook};
use crate::world::{World, eventually};
use crate::{MAPS, map};
use http::StatusCode;
use serde_json::json;

const PATH: &str = "/xebec.io/v1/selfcheck";

#[tokio::test]
async fn a_healthy_server_finds_nothing_and_says_so_only_with_a_permission() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    api.create(MAPS, &map("a")).await;
    api.get(MAPS).await;

    let nothing = json!({"staleCaches": [], "unreadable": {}, "failingWebhooks": [], "expiringNodes": {}});
    assert_eq!(api.get(PATH).await, (StatusCode::OK, nothing));
    assert_eq!(api.as_user("jane", &["system:authenticated"]).get(PATH).await.0, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn an_unreadable_object_is_found_behind_the_first_sample_and_named_until_it_is_replaced() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for number in 0..10 {
        api.create(MAPS, &map(&format!("a{number}"))).await;
    }
    let readable = world.stored("/registry/configmaps/default/a0").await.unwrap();
    let key = "/registry/configmaps/default/z";
    let error = async || api.get(PATH).await.1["unreadable"]["configmaps"].as_str().map(str::to_owned);

    for value in ["k8s:enc:aescbc:v1:lost:0123456789abcdef", "no object"] {
        world.store(key, value.into()).await;
        eventually("the object is found", async || error().await.is_some()).await;
        assert!(error().await.is_some_and(|error| error.contains(key)));

        world.store(key, readable.clone().into()).await;
        eventually("the repair is noticed", async || error().await.is_none()).await;
    }
}

#[tokio::test]
async fn a_webhook_that_keeps_failing_open_is_named() {
    let (_world, api, mock) = setup().await;
    let mut broken = webhook("broken", &mock, "/rubbish", &["configmaps"]);
    broken["failurePolicy"] = json!("Ignore");
    configure(&api, "validating", &[broken, webhook("working", &mock, "/allow", &["configmaps"])]).await;

    for name in ["a", "b", "c"] {
        api.create(MAPS, &map(name)).await;
    }

    let failing = api.get(PATH).await.1["failingWebhooks"].take();
    assert_eq!(failing.as_array().unwrap().len(), 1, "{failing}");
    assert_eq!((&failing[0]["name"], &failing[0]["failures"]["count"]), (&json!("broken.example.com"), &json!(3)));
}
