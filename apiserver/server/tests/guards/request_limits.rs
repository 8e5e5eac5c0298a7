//! Past each limit a request gets a 4xx that names it, and the server goes on.

use super::{HERE, admin};
use crate::world::{Api, World, eventually};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::client::conn::http2;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use std::convert::Infallible;
use tower::Service as _;

const THINGS: &str = "/apis/e.com/v1/namespaces/default/things";
const JSON_PATCH: &str = "application/json-patch+json";

async fn define_things(api: &Api) {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let crd = json!({"metadata": {"name": "things.e.com"}, "spec": {"group": "e.com", "scope": "Namespaced",
        "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    api.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd).await;
    eventually("things are served", async || api.get(THINGS).await.0 == StatusCode::OK).await;
}

fn thing(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "e.com/v1", "kind": "Thing", "metadata": {"name": name}, "spec": spec})
}

fn nested(levels: usize) -> Value {
    (0..levels).fold(json!(1), |inner, _| json!({"a": inner}))
}

#[tokio::test]
async fn each_limit_is_named_and_what_is_within_it_stays_usable() {
    let world = World::new();
    let api = admin(&world).await;
    define_things(&api).await;
    api.create(THINGS, &thing("t", json!({"x": ["x".repeat(1000)], "a": {}}))).await;

    let patch = async |operations: Value| {
        api.call(Method::PATCH, &format!("{THINGS}/t"), JSON_PATCH, operations.to_string()).await
    };
    let doubling = vec![json!({"op": "copy", "from": "/spec/x", "path": "/spec/x/-"}); 40];
    let deepening = (0..12)
        .map(|n| json!({"op": "copy", "from": "/spec/a", "path": format!("/spec{}", "/a".repeat((1 << n) + 1))}));

    for ((code, status), expected, named) in [
        (patch(doubling.into()).await, 413, "3145728 copied bytes"),
        (patch(deepening.collect()).await, 413, "levels of nesting depth"),
        (api.post(THINGS, &thing("deep", nested(122))).await, 400, "nesting depth limit of 100"),
        (api.post(THINGS, &thing("wide", vec![json!({}); 70_000].into())).await, 413, "65536 maps"),
        (api.post(THINGS, &thing("large", "x".repeat(2_500_000).into())).await, 413, "larger than max"),
    ] {
        assert_eq!(code.as_u16(), expected, "{named}: {status}");
        assert!(status["message"].as_str().unwrap().contains(named), "{named}: {status}");
    }

    api.create(THINGS, &thing("deepest", nested(99))).await;
    assert_eq!(api.get(THINGS).await.1["items"][0]["spec"], nested(99));
    assert_eq!(api.delete(&format!("{THINGS}/deepest")).await.0, StatusCode::OK);
}

#[tokio::test]
async fn an_object_that_was_stored_too_deep_can_be_read_and_deleted() {
    let world = World::new();
    let api = admin(&world).await;
    define_things(&api).await;
    let mut stored = thing("old", nested(122));
    stored["metadata"] =
        json!({"name": "old", "namespace": "default", "uid": "u", "managedFields": [{"fieldsV1": nested(126)}]});
    world.store("/registry/e.com/things/default/old", stored.to_string().into()).await;
    for method in [Method::GET, Method::DELETE] {
        assert_eq!(api.call(method, &format!("{THINGS}/old"), "", "").await.0, StatusCode::OK);
    }
    assert_eq!(world.stored("/registry/e.com/things/default/old").await, None);
}

#[tokio::test]
async fn a_body_that_stalls_is_rejected() {
    let world = World::new();
    let url = world.server().await;
    let stream = world.connector(Some("admin")).call(url.parse().expect("a URL")).await.expect("a connection");
    let (mut requests, connection) = http2::handshake(TokioExecutor::new(), stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let stalled = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Infallible>>());
    let request = Request::post(format!("{url}{HERE}/configmaps")).body(stalled).expect("a request");
    assert_eq!(requests.send_request(request).await.expect("a response").status(), StatusCode::REQUEST_TIMEOUT);
}

#[tokio::test]
async fn made_up_paths_add_no_series_to_the_metrics() {
    let world = World::new();
    let url = world.server().await;
    let anonymous = world.client(&url, None);
    for path in ["/api/v1/madeup", "/apis/madeup/v1/madeup/x/madeup", &format!("{HERE}/pods/p/madeup"), "/madeup"] {
        assert_eq!(anonymous.get(path).await.0, StatusCode::FORBIDDEN);
    }
    let (_, metrics) = world.client(&url, Some("admin")).get("/metrics").await;
    let metrics = metrics.as_str().expect("text");
    assert!(metrics.contains("code=\"403\"") && !metrics.contains("madeup"), "{metrics}");
}

#[tokio::test]
async fn a_user_may_have_many_groups() {
    let world = World::new();
    let groups: Vec<String> = (0..400).map(|index| format!("group-{index:050}")).collect();
    let user = admin(&world).await.as_user("someone", &groups.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(user.get("/api").await.0, StatusCode::OK);
}
