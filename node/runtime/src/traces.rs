//! The kubelet's traces, with `tracing` in its configuration file (KEP-2831): a span for each step of a pod worker, and one for
//! each CRI call. A call names its span in `traceparent`, so that the runtime's own spans join the trace.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use arc_swap::ArcSwapOption;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;
use tonic::{Code, body::Body, transport::Channel};
use tower::Service;
use xebec_node_core::pod;
use xebec_traces::{Config, Span, SpanKind, Tracer};

use crate::error::Error;

/// One for the process, as its metrics are.
static TRACER: ArcSwapOption<Tracer> = ArcSwapOption::const_empty();

/// Records spans and exports them until `stop`, if there is a configuration.
pub(crate) fn start(config: Option<&Config>, node: &str, stop: &CancellationToken) -> Result<(), Error> {
    let Some(config) = config else { return Ok(()) };
    let (tracer, exporter) = Tracer::new(config, &[("service.name", "kubelet"), ("host.name", node)])
        .map_err(|error| Error::flag("config", format!("tracing.{error}")))?;

    TRACER.store(Some(Arc::new(tracer)));
    tokio::spawn(stop.clone().run_until_cancelled_owned(exporter.run()));
    Ok(())
}

/// The span of one step of a pod's worker.
pub(crate) fn pod_sync(pod: &Pod, uid: &str) -> Span {
    let mut span = span(SpanKind::Internal, "syncPod");
    span.set("k8s.namespace.name", pod::namespace(pod));
    span.set("k8s.pod.name", pod::name(pod));
    span.set("k8s.pod.uid", uid);
    span
}

fn span(kind: SpanKind, name: &str) -> Span {
    match &*TRACER.load() {
        Some(tracer) => tracer.span(kind, || name.to_owned()),
        None => Span::default(),
    }
}

/// A gRPC channel whose calls are spans.
#[derive(Clone)]
pub(crate) struct TracedChannel(pub(crate) Channel);

impl Service<http::Request<Body>> for TracedChannel {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::poll_ready(&mut self.0, context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let span = span(SpanKind::Client, request.uri().path().trim_start_matches('/'));
        span.propagate(request.headers_mut());

        let response = Service::call(&mut self.0, request);
        Box::pin(async move {
            let response = response.await;
            span.end(response.as_ref().map_or(Some(Code::Unavailable), |response| failure(response.headers())));
            response
        })
    }
}

/// A unary call that fails has its status in the response's head. Not its message: that may quote a container's environment.
fn failure(headers: &http::HeaderMap) -> Option<Code> {
    let code = Code::from_bytes(headers.get("grpc-status")?.as_bytes());
    (code != Code::Ok).then_some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_failed_if_its_head_has_a_status_other_than_ok() {
        let of = |status: &'static str| {
            let mut headers = http::HeaderMap::new();
            headers.insert("grpc-status", http::HeaderValue::from_static(status));
            failure(&headers)
        };

        assert_eq!([failure(&http::HeaderMap::new()), of("0"), of("5")], [None, None, Some(Code::NotFound)]);
    }

    #[test]
    fn an_invalid_field_is_named_and_stops_the_agent() {
        let config = Config { sampling_rate_per_million: Some(-1), ..Config::default() };

        let error = start(Some(&config), "n1", &CancellationToken::new()).unwrap_err();

        assert!(error.to_string().contains("tracing.samplingRatePerMillion: -1"), "{error}");
    }
}
