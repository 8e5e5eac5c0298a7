//! Traces, against a mock collector on a Unix socket.

use crate::webhooks::{configure, webhook};
use crate::world::{Mock, World, eventually};
use crate::{MAPS, map};
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::json;
use std::sync::Arc;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};
use xebec_proto::otlp::trace_service_server::{TraceService, TraceServiceServer};
use xebec_proto::otlp::{ExportTraceServiceRequest, ExportTraceServiceResponse, Span};

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes = request.into_inner().resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
        self.0.lock().extend(scopes.flat_map(|scope| scope.spans));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// A socket that nothing serves yet, and the flag that sends spans to it.
fn listen(world: &World, rate_per_million: i64) -> (UnixListener, String) {
    let socket = world.pki("collector.sock");
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "TracingConfiguration",
        "endpoint": format!("unix://{}", socket.display()), "samplingRatePerMillion": rate_per_million});
    let file = world.pki("tracing.yaml");
    std::fs::write(&file, config.to_string()).expect("written");
    (UnixListener::bind(socket).expect("a socket"), format!("--tracing-config-file={}", file.display()))
}

fn sampled(trace_id: u128) -> String {
    format!("00-{trace_id:032x}-0000000000000001-01")
}

#[tokio::test]
async fn only_a_privileged_clients_trace_is_continued_to_the_store_and_to_webhooks() {
    let world = World::new();
    let (listener, flag) = listen(&world, 0);
    let collector = Collector::default();
    let service = TraceServiceServer::new(collector.clone());
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, UnixListenerStream::new(listener)));

    let url = world.server_with(&[&flag]).await;
    let admin = world.client(&url, Some("admin"));
    let mock = Mock::start(&world, "hook", |_| Some(http::Response::new("{}".into()))).await;
    let mut ignored = webhook("a", &mock, "/", &["configmaps"]);
    ignored["failurePolicy"] = "Ignore".into();
    configure(&admin, "validating", &[ignored]).await;

    world.client(&url, Some("alice")).with("traceparent", &sampled(6)).get(MAPS).await;
    admin.with("traceparent", &sampled(7)).create(MAPS, &map("a")).await;

    let named = |name: &str| collector.0.lock().iter().find(|span| span.name == name).cloned();
    let route = "POST /api/v1/namespaces/{:namespace}/configmaps";
    eventually("the request's span arrives", async || named(route).is_some()).await;
    let request = named(route).unwrap();
    assert_eq!(request.parent_span_id.to_vec(), 1_u64.to_be_bytes());
    for name in ["etcdserverpb.KV/Txn", "webhook"] {
        assert_eq!(named(name).expect(name).parent_span_id, request.span_id);
    }
    assert!(collector.0.lock().iter().all(|span| span.trace_id.to_vec() == 7_u128.to_be_bytes()));

    let review = mock.take().pop().expect("a review");
    assert!(review.headers["traceparent"].to_str().unwrap().starts_with(&sampled(7)[..36]));
}

#[tokio::test]
async fn a_collector_that_never_responds_holds_up_no_request() {
    let world = World::new();
    let (_silent, flag) = listen(&world, 1_000_000);
    let admin = world.client(&world.server_with(&[&flag]).await, Some("admin"));

    for name in ["a", "b", "c"] {
        admin.create(MAPS, &map(name)).await;
    }
    assert_eq!(admin.get("/readyz").await.0, StatusCode::OK);
}

#[tokio::test]
async fn an_invalid_sampling_rate_prevents_the_start() {
    let world = World::new();
    let (_silent, flag) = listen(&world, 1_000_001);

    assert!(world.startup_error(&[&flag]).await.contains("samplingRatePerMillion: 1000001 is not between"));
}
