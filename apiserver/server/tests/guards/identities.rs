//! Each outgoing connection has the identity of its purpose.

use super::{HERE, admin, node_with_service};
use crate::world::{Mock, World, json_response};
use http::{Method, StatusCode};
use serde_json::json;

const KUBELET_CLIENT: &str = "kube-apiserver-kubelet-client";

#[tokio::test]
async fn a_pod_is_reached_through_its_node_and_sees_no_credentials() {
    let world = World::new();
    let api = admin(&world).await;
    let kubelet = Mock::start(&world, "system:node:n1", |_| json_response(&json!("hello"))).await;
    node_with_service(&api, kubelet.port).await;
    let pod = api.get(&format!("{HERE}/pods/p")).await.1;
    for backend in ["pods/https:p:8443", "services/https:hook:443"] {
        let response = api.with("authorization", "Bearer secret").get(&format!("{HERE}/{backend}/proxy/a/b?c=d")).await;
        assert_eq!(response, (StatusCode::OK, json!("hello")), "{backend}");
        let [tunnel, proxied] = &kubelet.take()[..] else { panic!("two requests for {backend}") };
        assert_eq!((&tunnel.method, tunnel.uri.to_string().as_str()), (&Method::CONNECT, "10.244.0.5:8443"));
        assert_eq!(tunnel.client.as_deref(), Some(KUBELET_CLIENT));
        assert_eq!(tunnel.headers["x-xebec-pod-uid"], pod["metadata"]["uid"].as_str().unwrap());
        assert_eq!((proxied.uri.to_string().as_str(), &proxied.client), ("/a/b?c=d", &None));
        assert!(!proxied.headers.contains_key("authorization"));
    }
}

#[tokio::test]
async fn a_node_cannot_direct_the_kubelet_client_to_another_node() {
    let world = World::new();
    let api = admin(&world).await;
    let other = Mock::start(&world, "system:node:n2", |_| json_response(&json!("logs of n2"))).await;
    node_with_service(&api, other.port).await;
    assert_eq!(api.get(&format!("{HERE}/pods/p/log")).await.0, StatusCode::SERVICE_UNAVAILABLE);
    assert!(other.take().is_empty());
}

#[tokio::test]
async fn the_kubelet_client_certificate_is_good_for_kubelets_only() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("apiserver-kubelet-client"));
    assert_eq!(api.get("/api/v1/secrets").await.0, StatusCode::FORBIDDEN);
    let attributes = json!({"verb": "create", "resource": "nodes", "subresource": "proxy"});
    let review = json!({"spec": {"resourceAttributes": attributes}});
    let review = api.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
    assert_eq!(review["status"]["allowed"], true);
}

#[tokio::test]
async fn a_component_campaigns_only_in_its_own_elections() {
    let world = World::new();
    let admin = super::admin(&world).await;
    for (user, election, code) in [
        ("system:kube-scheduler", "cloud-controller-manager", 403),
        ("system:kube-scheduler", "xebec-virtual-ip", 403),
        ("system:kube-scheduler", "second-scheduler", 200),
        ("system:kube-controller-manager", "xebec-virtual-ip", 403),
        ("system:kube-controller-manager", "cloud-controller-manager", 200),
    ] {
        let path = format!("/xebec.io/v1/leaderships/{election}?identity=a");
        let response = admin.as_user(user, &[]).send(http::Method::POST, &path, "", Default::default()).await;
        assert_eq!(response.status(), code, "{user} {election}");
    }
}
