//! What becomes of clients while the store does not respond.

use crate::world::{World, eventually};
use crate::{MAPS, map};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http2::handshake;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use std::time::Duration;
use tower::Service as _;

/// Clients must have noticed within this time, on a busy machine, too.
const NOTICED_MAX: Duration = Duration::from_secs(30);

#[tokio::test]
async fn a_watch_ends_with_the_way_to_the_store_and_goes_on_where_it_was() {
    let world = World::new();
    let url = world.server().await;
    let api = world.client(&url, Some("admin"));
    let (code, created) = api.post(MAPS, &map("a")).await;
    assert_eq!(code, StatusCode::CREATED);
    let path =
        format!("{MAPS}?watch=true&resourceVersion={}", created["metadata"]["resourceVersion"].as_str().unwrap());
    let mut watch = api.lines(Method::GET, &path).await;
    let stream = world.connector(Some("admin")).call(url.parse().expect("a URL")).await.expect("a connection");
    let (mut requests, connection) = handshake(TokioExecutor::new(), stream).await.expect("HTTP/2");
    let connection = tokio::spawn(connection);
    let probe = Request::get(format!("{url}/livez")).body(Empty::<bytes::Bytes>::new()).expect("a request");
    let answer = requests.send_request(probe).await.expect("an answer").into_body().collect().await.expect("a body");
    assert_eq!(answer.to_bytes(), "ok");

    world.silence(true);
    let end = tokio::time::timeout(NOTICED_MAX, watch.next()).await.expect("the watch ends");
    assert_eq!(end, None);
    // On the same connection the client would come back to the same server.
    let ended = tokio::time::timeout(NOTICED_MAX, connection).await;
    assert!(ended.is_ok(), "the connection is still there");
    assert_eq!(api.get(&path).await.0, StatusCode::TOO_MANY_REQUESTS);

    world.silence(false);
    eventually("the store answers", async || api.get("/readyz").await.0 == StatusCode::OK).await;
    let (code, _) = api.merge(&format!("{MAPS}/a"), &json!({"data": {"a": "2"}})).await;
    assert_eq!(code, StatusCode::OK);
    eventually("watches begin", async || {
        let answer = api.send(Method::GET, &path, "", bytes::Bytes::new()).await;
        answer.status() == StatusCode::OK
    })
    .await;
    let event = api.lines(Method::GET, &path).await.next().await.expect("an event");
    assert_eq!((&event["type"], &event["object"]["data"]["a"]), (&Value::from("MODIFIED"), &Value::from("2")));
}
