//! `/xebec.io/v1/controlplane`.

use crate::world::World;
use http::{Method, StatusCode};
use serde_json::json;

const PATH: &str = "/xebec.io/v1/controlplane";

#[tokio::test]
async fn the_control_planes_status_names_leaders_certificates_and_backups() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let mut first = api.lines(Method::POST, "/xebec.io/v1/leaderships/job?identity=first").await;
    while first.next().await.unwrap()["state"] != "leading" {}
    let mut second = api.lines(Method::POST, "/xebec.io/v1/leaderships/job?identity=second").await;
    while second.next().await.unwrap()["state"] != "alive" {}
    let name = api.get(PATH).await.1["members"][0]["name"].as_str().unwrap().to_owned();
    world.store(&format!("/xebec/masters/{name}"), r#"{"lastBackup":"2026-01-01T00:00:00Z"}"#.into()).await;
    world.store("/xebec/health", r#"{"master":"m1"}"#.into()).await;

    // A member of a busy machine may miss the short timeout.
    crate::world::eventually("the member responds", async || {
        let (_, status) = api.get(PATH).await;
        status["members"][0]["raft"]["leader"] == status["servedBy"]
    })
    .await;
    let (_, status) = api.get(PATH).await;
    assert_eq!(status["members"][0]["report"]["lastBackup"], "2026-01-01T00:00:00Z");
    assert_eq!(status["health"], json!({"master": "m1"}));
    assert_eq!(status["leaders"], json!({"job": "first"}));
    assert_eq!(status["certificates"][0]["name"], "API server");
    let expires: jiff::Timestamp = status["certificates"][0]["expires"].as_str().unwrap().parse().unwrap();
    assert!(expires > jiff::Timestamp::now());
}

#[tokio::test]
async fn the_control_planes_status_needs_a_permission() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    assert_eq!(api.as_user("jane", &["system:authenticated"]).get(PATH).await.0, StatusCode::FORBIDDEN);
}
