//! The gateway as pages in a browser use it.

use futures::{SinkExt, StreamExt};
use hyper::{Method, header::HeaderName};
use serde_json::{Value, json};
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{Error, Message, client::IntoClientRequest},
};

use crate::{
    front::http::ask,
    processes::{Cluster, PATIENCE},
};

/// Opens a WebSocket; if that is refused, the status that says so.
async fn open(
    cluster: &Cluster,
    path: &str,
    headers: &[(&'static str, &str)],
) -> Result<WebSocketStream<TcpStream>, u16> {
    let mut request = format!("ws://127.0.0.1:{}{path}", cluster.clients[0]).into_client_request().unwrap();
    for (name, value) in headers {
        request.headers_mut().insert(HeaderName::from_static(name), value.parse().unwrap());
    }
    let connection = TcpStream::connect(("127.0.0.1", cluster.clients[0])).await.unwrap();
    match client_async(request, connection).await {
        Ok((socket, _)) => Ok(socket),
        Err(Error::Http(response)) => Err(response.status().as_u16()),
        Err(error) => panic!("{error}"),
    }
}

async fn next(socket: &mut WebSocketStream<TcpStream>) -> Value {
    loop {
        match timeout(PATIENCE, socket.next()).await.unwrap().unwrap().unwrap() {
            Message::Text(text) => return serde_json::from_str(&text).unwrap(),
            Message::Close(frame) => return json!({ "closed": u16::from(frame.unwrap().code) }),
            _ => {}
        }
    }
}

async fn post(cluster: &Cluster, path: &str, token: &str, body: &str) -> Value {
    let url = format!("{}/v3/{path}", cluster.client_url(0));
    let headers: &[(&str, &str)] = if token.is_empty() { &[] } else { &[("authorization", token)] };
    let answer = ask(Method::POST, &url, headers, body).await;
    assert_eq!(answer.code, 200, "{path}: {}", answer.text);
    serde_json::from_str(&answer.text).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_watches_with_the_token_in_its_handshake() {
    let cluster = Cluster::with_flags(1, &["--bcrypt-cost=4"]);
    cluster.ready(0).await;

    post(&cluster, "auth/user/add", "", r#"{"name":"root","password":"p"}"#).await;
    post(&cluster, "auth/user/grant", "", r#"{"user":"root","role":"root"}"#).await;
    post(&cluster, "auth/enable", "", "{}").await;
    let login = post(&cluster, "auth/authenticate", "", r#"{"name":"root","password":"p"}"#).await;
    let token = login["token"].as_str().unwrap();

    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let mut stranger = open(&cluster, "/v3/watch", &[]).await.unwrap();
    stranger.send(watch.into()).await.unwrap();
    assert_eq!(next(&mut stranger).await["result"]["canceled"], json!(true));

    let protocol = format!("Bearer, {token}");
    let mut socket = open(&cluster, "/v3/watch", &[("sec-websocket-protocol", &protocol)]).await.unwrap();
    socket.send(watch.into()).await.unwrap();
    let created = next(&mut socket).await;
    assert_eq!((&created["result"]["created"], &created["result"]["canceled"]), (&json!(true), &Value::Null));

    post(&cluster, "kv/put", token, r#"{"key":"YQ==","value":"Yg=="}"#).await;
    assert_eq!(next(&mut socket).await["result"]["events"][0]["kv"]["value"], json!("Yg=="));

    // Any other call goes as well, with the same token where headers can be set.
    let mut read = open(&cluster, "/v3beta/kv/range", &[("authorization", token)]).await.unwrap();
    read.send(r#"{"key":"YQ=="}"#.into()).await.unwrap();
    assert_eq!(next(&mut read).await["count"], json!("1"));
    assert_eq!(next(&mut read).await, json!({ "closed": 1000 }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_of_other_origins_are_kept_out() {
    let cluster = Cluster::with_flags(1, &["--cors=http://good"]);
    cluster.ready(0).await;
    let from = async |origin: &str, path: &str| open(&cluster, path, &[("origin", origin)]).await.map(drop);
    assert_eq!(from("http://good", "/v3/watch").await, Ok(()));
    assert_eq!(from("http://bad", "/v3/watch").await, Err(403));
    assert_eq!(from("http://good", "/v3/nothing").await, Err(404));
    assert!(open(&cluster, "/v3/watch", &[]).await.is_ok(), "no page");
}
