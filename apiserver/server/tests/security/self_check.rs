//! `/xebec.io/v1/selfcheck`.

use crate::guards::{admin, node_with_service};
use crate::webhooks::{configure, setup, webhook};
use crate::world::{Mock, Received, World, eventually};
use crate::{MAPS, map};
use http::{Response, StatusCode};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const PATH: &str = "/xebec.io/v1/selfcheck";

#[tokio::test]
async fn a_healthy_server_finds_nothing_and_says_so_only_with_a_permission() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    api.create(MAPS, &map("a")).await;
    api.get(MAPS).await;

    let nothing = json!({
        "staleCaches": [], "unfilledCaches": {}, "unreadable": {}, "failingWebhooks": [], "failingConversions": {}, "expiringNodes": {},
        "oldAuditLogs": null, "journal": null, "deniedWrites": [], "revokedNodes": [], "incompleteRoles": [], "kubelets": {"unreachable": {}, "reachesOthers": false},
    });
    let (status, mut found) = api.get(PATH).await;
    assert!(found.as_object_mut().unwrap().remove("space").unwrap()["shortage"].is_null());
    assert_eq!((status, found), (StatusCode::OK, nothing));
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

#[tokio::test]
async fn a_ready_node_whose_kubelet_refuses_the_server_is_named_until_it_serves_again() {
    let world = World::new();
    let api = admin(&world).await;
    let refuses = Arc::new(AtomicBool::new(true));
    let is_refusing = Arc::clone(&refuses);
    let respond = move |_: &Received| {
        let status = if is_refusing.load(Ordering::Relaxed) { StatusCode::UNAUTHORIZED } else { StatusCode::OK };
        Response::builder().status(status).body("{}".into()).ok()
    };
    let kubelet = Mock::start(&world, "system:node:n1", respond).await;
    node_with_service(&api, kubelet.port).await;
    let error = async || api.get(PATH).await.1["kubelets"]["unreachable"]["n1"]["error"].take();

    for _ in 0..3 {
        api.get("/api/v1/namespaces/default/pods/p/log").await;
    }
    assert!(error().await.is_null(), "the node is not ready");

    api.merge("/api/v1/nodes/n1/status", &json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}))
        .await;
    eventually("it is named", async || error().await == "it responds with 401 Unauthorized").await;

    refuses.store(false, Ordering::Relaxed);
    assert!(error().await.is_null());
}

#[tokio::test]
async fn a_control_loops_binding_that_has_lost_its_subject_is_named_unless_that_is_meant() {
    let world = World::new();
    let api = admin(&world).await;
    let binding = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:kube-scheduler";
    let incomplete = async || api.get(PATH).await.1["incompleteRoles"].take();

    api.merge(binding, &json!({"subjects": null})).await;
    eventually("it is named", async || incomplete().await == json!(["clusterrolebindings/system:kube-scheduler"]))
        .await;

    api.merge(binding, &json!({"metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": "false"}}}))
        .await;
    eventually("it is left alone", async || incomplete().await == json!([])).await;
}
