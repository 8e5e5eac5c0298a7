//! gzip for watches that begin with a list.

use crate::world::{Api, World};
use crate::{MAPS, map};
use bytes::Bytes;
use flate2::write::GzDecoder;
use http::{Method, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use std::io::Write as _;

const WATCH_LIST: &str = "watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";

async fn watch(api: &Api, query: &str) -> Response<Incoming> {
    api.send(Method::GET, &format!("{MAPS}?{query}"), "", Bytes::new()).await
}

async fn read_until(body: &mut Incoming, decoder: &mut GzDecoder<Vec<u8>>, text: &str) {
    while !String::from_utf8_lossy(decoder.get_ref()).contains(text) {
        let frame = tokio::time::timeout(crate::world::PATIENCE, body.frame()).await.expect("a frame in time");
        let data = frame.expect("a frame").expect("no error").into_data().expect("data");
        decoder.write_all(&data).and_then(|()| decoder.flush()).expect("gzip");
    }
}

#[tokio::test]
async fn only_a_watch_list_is_compressed_and_its_events_arrive_at_once() {
    let world = World::new();
    let earlier = world.client(&world.server().await, Some("admin")).with("accept-encoding", "gzip");
    let plain = world.client(&world.server_with(&["--emulated-version=1.37"]).await, Some("admin"));
    let gzip = plain.with("accept-encoding", "gzip");
    for (api, query) in [(&earlier, WATCH_LIST), (&plain, WATCH_LIST), (&gzip, "watch=1")] {
        let response = watch(api, query).await;
        assert!(response.status().is_success() && !response.headers().contains_key("content-encoding"), "{query}");
    }

    let response = watch(&gzip, WATCH_LIST).await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let mut body = response.into_body();
    let mut decoder = GzDecoder::new(Vec::new());
    read_until(&mut body, &mut decoder, "k8s.io/initial-events-end").await;

    plain.create(MAPS, &map("created-later")).await;
    read_until(&mut body, &mut decoder, "created-later").await;
}
