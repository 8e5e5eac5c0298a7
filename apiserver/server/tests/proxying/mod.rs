//! `pods/proxy`, `services/proxy` and logs over a WebSocket, against a mock kubelet.

use crate::guards::{HERE, admin, node_with_service};
use crate::world::{Api, Mock, World, eventually};
use bytes::Bytes;
use futures::TryStreamExt as _;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{Message, protocol::Role};
use xebec_pki::{ClientTls, TlsConnector};

/// Asks for an upgrade to `protocol` over HTTP/1.1, as the administrator.
pub async fn upgrade(world: &World, url: &str, path: &str, protocol: &str) -> Response<Incoming> {
    let cert = Some(world.pki("admin.crt"));
    let key = Some(world.pki("admin.key"));
    let config = xebec_pki::client_config(&ClientTls { ca: world.pki("ca.crt"), cert, key, alpn: Vec::new() });
    let client = Client::builder(TokioExecutor::new()).build(TlsConnector::new(config.expect("a configuration")));
    let request = Request::get(format!("{url}{path}"))
        .header("connection", "Upgrade")
        .header("upgrade", protocol)
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
        .header("sec-websocket-protocol", "binary.k8s.io");
    client.request(request.body(Empty::<Bytes>::new()).expect("a request")).await.expect("a response")
}

#[tokio::test]
async fn links_and_redirects_lead_back_through_the_proxy() {
    let world = World::new();
    let api = admin(&world).await.with("accept", "text/html");

    let kubelet = Mock::start(&world, "system:node:n1", |received| {
        let response = Response::builder().header("content-type", "text/html; charset=utf-8");
        let response = if received.uri == "/old" { response.status(302).header("location", "/new") } else { response };
        response.body(r#"<a href="/next">test</a>"#.into()).ok()
    })
    .await;
    node_with_service(&api.with("accept", "*/*"), kubelet.port).await;

    for backend in ["pods/https:p:8443", "services/https:hook:443"] {
        let root = format!("{HERE}/{backend}/proxy");
        assert_eq!(api.get(&format!("{root}/")).await.1, format!(r#"<a href="{root}/next">test</a>"#));
        for (method, path, code, location) in [
            (Method::GET, "?a=b", 301, Some("/?a=b")),
            (Method::HEAD, "", 301, Some("/")),
            (Method::POST, "?a=b", 200, None),
            (Method::GET, "/old", 302, Some("/new")),
        ] {
            let response = api.send(method, &format!("{root}{path}"), "", Bytes::new()).await;
            let found = response.headers().get("location").map(|location| location.to_str().expect("text").to_owned());
            assert_eq!(
                (response.status().as_u16(), found),
                (code, location.map(|rest| format!("{root}{rest}"))),
                "{path}"
            );
        }
    }
}

#[tokio::test]
async fn a_kubelets_plain_log_is_sent_over_a_websocket() {
    let world = World::new();
    let url = world.server().await;
    let api = world.client(&url, Some("admin"));
    world.with_account(&api).await;
    let kubelet = Mock::start(&world, "system:node:n1", |_| Some(Response::new("alive\n".into()))).await;
    node_with_service(&api, kubelet.port).await;
    let response = upgrade(&world, &url, &format!("{HERE}/pods/p/log"), "websocket").await;
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    assert_eq!(response.headers()["sec-websocket-protocol"], "binary.k8s.io");
    let stream = TokioIo::new(hyper::upgrade::on(response).await.expect("an upgrade"));
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
    let mut log = Vec::new();
    while let Some(Message::Binary(data)) = socket.try_next().await.expect("a message") {
        log.extend(data);
    }
    assert_eq!(log, b"alive\n");
    assert!(!kubelet.take()[0].headers.contains_key("upgrade"));
}

#[tokio::test]
async fn read_access_to_a_nodes_proxy_runs_no_command() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let world = World::new();
    let api = admin(&world).await;
    let kubelet = Mock::start(&world, "system:node:n1", |_| Some(Response::new("ok".into()))).await;
    node_with_service(&api, kubelet.port).await;

    let rule = json!({"apiGroups": [""], "resources": ["nodes/proxy"], "verbs": ["get"]});
    api.create(&format!("{RBAC}/clusterroles"), &json!({"metadata": {"name": "reader"}, "rules": [rule]})).await;
    let binding = json!({"metadata": {"name": "reader"}, "roleRef": {"kind": "ClusterRole", "name": "reader"},
        "subjects": [{"kind": "User", "name": "alice"}]});
    api.create(&format!("{RBAC}/clusterrolebindings"), &binding).await;

    let alice = api.as_user("alice", &[]);
    let code = async |api: &Api, path: &str| api.get(&format!("/api/v1/nodes/n1/proxy/{path}")).await.0;
    eventually("alice may read", async || code(&alice, "healthz").await == StatusCode::OK).await;
    for path in ["exec/default/p/c", "/attach/default/p/c", "portForward/default/p"] {
        assert_eq!(code(&alice, path).await, StatusCode::FORBIDDEN, "{path}");
        assert_eq!(code(&api, path).await, StatusCode::OK, "{path}");
    }
}
