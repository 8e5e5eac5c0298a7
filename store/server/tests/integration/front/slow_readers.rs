//! A response counts against the budget for as long as its client has not read it.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use prost::Message;
use xebec_proto::etcdserverpb::{RangeRequest, kv_client::KvClient};

use crate::{
    front::http::ask,
    processes::{Cluster, get, put, wait_for},
};

const VALUE_BYTES: usize = 1 << 20;
/// Together more than HTTP/2's windows and the kernel's buffers take of a client that does not read.
const VALUES: usize = 24;

async fn bytes_in_flight(cluster: &Cluster) -> usize {
    let metrics = ask(Method::GET, &format!("{}/metrics", cluster.client_url(0)), &[], "").await.text;
    let value = metrics.lines().find_map(|line| line.strip_prefix("xebec_server_response_bytes_in_flight "));
    value.unwrap().parse().unwrap()
}

async fn wait_until_all_is_returned(cluster: &Cluster) {
    wait_for("the share's return", || async { (bytes_in_flight(cluster).await == 0).then_some(()) }).await;
}

fn framed(request: &RangeRequest) -> Bytes {
    let message = request.encode_to_vec();
    Bytes::from([&[0, 0, 0, 0, message.len() as u8], &message[..]].concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_holds_its_share_of_the_budget_until_it_is_read_or_given_up() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0));
    for number in 0..VALUES {
        kv.put(put(format!("k{number}").as_bytes(), &vec![7; VALUE_BYTES])).await.unwrap();
    }

    let framed = framed(&RangeRequest { range_end: "l".into(), ..get(b"k") });
    // The fast path, the general path and the gateway.
    let ways = [
        ("/etcdserverpb.KV/Range", "application/grpc", framed.clone()),
        ("/etcdserverpb.KV/Range", "application/grpc+proto", framed),
        ("/v3/kv/range", "application/json", Bytes::from(r#"{"key":"aw==","range_end":"bA=="}"#)),
    ];

    for (path, kind, message) in ways {
        let client = Client::builder(TokioExecutor::new()).http2_only(kind.contains("grpc")).build_http();
        for is_read in [true, false] {
            let request = Request::post(format!("{}{path}", cluster.client_url(0))).header("content-type", kind);
            let mut body = client.request(request.body(Full::new(message.clone())).unwrap()).await.unwrap().into_body();
            let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
            assert!(bytes_in_flight(&cluster).await >= VALUES * VALUE_BYTES, "{kind}");

            if is_read {
                assert!(first.len() + body.collect().await.unwrap().to_bytes().len() > VALUES * VALUE_BYTES, "{kind}");
            } else {
                drop(body);
            }
            wait_until_all_is_returned(&cluster).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_chunk_of_a_stream_holds_its_share_until_it_is_read() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    KvClient::new(cluster.channel(0)).put(put(b"k", &vec![7; VALUE_BYTES])).await.unwrap();
    let mut client = Client::builder(TokioExecutor::new());
    let client = client.http2_only(true).http2_initial_stream_window_size(1_024).build_http();
    let request = Request::post(format!("{}/etcdserverpb.KV/RangeStream", cluster.client_url(0)));
    let request = request.header("content-type", "application/grpc").body(Full::new(framed(&get(b"k")))).unwrap();
    let mut body = client.request(request).await.unwrap().into_body();
    let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
    assert!(bytes_in_flight(&cluster).await >= VALUE_BYTES);
    assert!(first.len() + body.collect().await.unwrap().to_bytes().len() > VALUE_BYTES);
    wait_until_all_is_returned(&cluster).await;
}
