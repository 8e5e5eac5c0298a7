//! What Kubernetes 1.37 changes for webhooks.

use super::{REGISTRATION, configure, respond, webhook};
use crate::guards::node_with_service;
use crate::world::{Api, Mock, World, eventually};
use crate::{MAPS, map};
use http::{Method, StatusCode};
use serde_json::json;

async fn setup() -> (World, Api, Mock) {
    let world = World::new();
    let api = world.client(&world.server_with(&["--emulated-version=1.37"]).await, Some("admin"));
    world.with_account(&api).await;
    let mock = Mock::start(&world, "system:node:n1", respond).await;
    (world, api, mock)
}

#[tokio::test]
async fn a_rule_for_reviews_gets_a_warning_and_no_call() {
    let (_world, api, mock) = setup().await;
    let mut denying = webhook("deny", &mock, "/deny", &["selfsubjectreviews"]);
    denying["rules"][0]["apiGroups"] = json!(["authentication.k8s.io"]);
    let body = json!({"metadata": {"name": "c"}, "webhooks": [denying]}).to_string();

    let path = format!("{REGISTRATION}/validatingwebhookconfigurations");
    let response = api.send(Method::POST, &path, "application/json", body.into()).await;

    assert_eq!(response.status(), StatusCode::CREATED);
    assert!(response.headers()["warning"].to_str().unwrap().contains("is excluded from admission webhooks"));
    api.create("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await;
    assert!(mock.take().is_empty());
}

#[tokio::test]
async fn calls_move_to_a_new_endpoint_while_the_connection_to_the_old_one_is_open() {
    let (_world, api, mock) = setup().await;
    node_with_service(&api, mock.port).await;
    let mut allowing = webhook("allow", &mock, "/allow", &["configmaps"]);
    let service = json!({"namespace": "default", "name": "hook", "path": "/allow"});
    allowing["clientConfig"] = json!({"service": service, "caBundle": allowing["clientConfig"]["caBundle"]});
    configure(&api, "validating", &[allowing]).await;
    let dry_run = format!("{MAPS}?dryRun=All");
    api.create(&dry_run, &map("a")).await;
    assert_eq!(mock.take().pop().expect("a review").headers["host"], "hook.default.svc:443");

    let endpoints = json!({"endpoints": [{"addresses": ["10.244.0.6"], "nodeName": "n1"}]});
    let slice = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/hook";
    assert_eq!(api.merge(slice, &endpoints).await.0, StatusCode::OK);

    eventually("the new endpoint is asked for", async || {
        api.create(&dry_run, &map("a")).await;
        mock.take().iter().any(|request| request.method == Method::CONNECT && request.uri == "10.244.0.6:8443")
    })
    .await;
}
