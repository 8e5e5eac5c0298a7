//! The two ends of a request: its attributes are parsed, and behind the filters it goes to its handler; every outcome,
//! a panic too, becomes a response and is counted.

use crate::app::App;
use crate::filters::{self, Exchange};
use crate::handlers::{self, ResourceRequest};
use crate::http::{InboundBody, Outcome, Peer, Reply, RequestLabels, status_reply_to};
use crate::{bulk, cluster_version, metrics_api, nonresource};
use ::http::header::{ACCEPT, CONTENT_TYPE, WARNING};
use ::http::{HeaderName, HeaderValue, Request};
use futures::FutureExt as _;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;
use tracing::Instrument as _;
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_apiserver_core::request::{Query, RequestInfo, Verb};

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Longest audit id taken over from a client, in bytes.
const AUDIT_ID_BYTES_MAX: usize = 64;

/// Responds to one request, whatever happens.
pub async fn handle(app: Arc<App>, peer: Arc<Peer>, mut request: Request<InboundBody>) -> Reply {
    let started = Instant::now();
    let accept = request.headers().get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let (info, query) = attributes(&request);
    if info.path == bulk::PATH {
        let headers = bulk::OriginalHeaders(request.headers().clone());
        request.extensions_mut().insert(headers);
    }
    let verb = verb_label(&request, &info);
    let exchange = Exchange { app, peer, info, query, audit_id: audit_id(&request), recorder: Arc::default() };

    let Exchange { app, peer, info, audit_id, recorder, .. } = &exchange;
    let span = tracing::info_span!("request", method = %request.method(), info.path, audit_id, peer = %peer.address);
    // Boxed: the future holds every handler's state, too much for the stack of an unoptimised build.
    let handled = catch_panic(Box::pin(filters::run(&exchange, request)));
    let mut reply = match handled.instrument(span.clone()).await {
        Ok(reply) => reply,
        Err(status) => {
            // Not the message: it may quote the object.
            span.in_scope(|| tracing::debug!(code = status.code, reason = status.reason, "request rejected"));
            status_reply_to(&status, &accept)
        }
    };

    if let Ok(mut value) = HeaderValue::from_str(audit_id) {
        // Keeps it out of the HPACK table, where it would evict headers that do repeat.
        value.set_sensitive(true);
        reply.headers_mut().insert(AUDIT_ID, value);
    }
    for warning in recorder.warnings() {
        let quoted = warning.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            reply.headers_mut().append(WARNING, value);
        }
    }

    let code = reply.status().as_u16();
    let duration = (!exchange.is_long_running()).then(|| started.elapsed());
    let outcome =
        Outcome { code, is_dry_run: exchange.query.get("dryRun").is_some(), duration, waited: recorder.waited() };
    app.metrics.observe(labels(app, info, verb), &outcome);
    span.in_scope(|| tracing::debug!(code, took = ?started.elapsed(), "request finished"));
    reply
}

/// What a request's method and URL ask for.
pub fn attributes(request: &Request<InboundBody>) -> (RequestInfo, Query) {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    (RequestInfo::new(request.method().as_str(), &decoded(request.uri().path()), &query), query)
}

/// Makes a panic the 500 of its own request.
async fn catch_panic<T>(handling: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    AssertUnwindSafe(handling).catch_unwind().await.unwrap_or_else(|_| {
        tracing::error!("the handler panicked");
        Err(Status::internal_error("the request could not be handled"))
    })
}

/// Passes an authorized request to its handler.
pub async fn route(exchange: &Exchange, user: User, mut request: Request<InboundBody>) -> Result<Reply, Status> {
    let Exchange { app, info, peer, .. } = exchange;
    // For `X-Forwarded-For`, if the request is proxied.
    request.extensions_mut().insert(Arc::clone(peer));

    if let Some(backend) = app.aggregator.route(app, info).await? {
        xebec_traces::propagate(request.headers_mut());
        return Box::pin(backend.proxy(exchange, &user, request)).await;
    }
    if !info.is_resource {
        return Box::pin(nonresource::serve(app, &request, info)).await;
    }
    if metrics_api::serves(app, info) {
        return Box::pin(metrics_api::serve(exchange, request.headers())).await;
    }

    if !app.objects.registry.knows_release() {
        Box::pin(cluster_version::refresh(app)).await?;
    }
    let served = app.objects.find(&info.api_group, &info.api_version, &info.resource).await?;
    handlers::dispatch(ResourceRequest::new(exchange, user, served, &request)?, request).await
}

/// A request's metric labels. They name only served resources, so that made-up paths cannot add series.
fn labels(app: &App, info: &RequestInfo, verb: &'static str) -> RequestLabels {
    let group = &info.api_group;
    let version = &info.api_version;
    let plural = &info.resource;
    let built_in = app.objects.registry.find(group, version, plural).cloned();
    let served = built_in.or_else(|| app.objects.crd_registry().find(group, version, plural).cloned());
    if !served.is_some_and(|served| info.subresource.is_empty() || served.api.subresource(&info.subresource).is_some())
    {
        let path = ["/healthz", "/livez", "/readyz", "/metrics", "/version", bulk::PATH]
            .into_iter()
            .find(|path| *path == info.path);
        return RequestLabels { verb, subresource: path.unwrap_or_default().into(), ..RequestLabels::default() };
    }

    let scope = match (!info.name.is_empty() || info.verb == Verb::Create, info.namespace.is_empty()) {
        (true, _) => "resource",
        (false, false) => "namespace",
        (false, true) => "cluster",
    };
    RequestLabels {
        component: "apiserver",
        group: group.clone(),
        resource: plural.clone(),
        scope,
        subresource: info.subresource.clone().into(),
        verb,
        version: version.clone(),
    }
}

fn verb_label(request: &Request<InboundBody>, info: &RequestInfo) -> &'static str {
    let content_type = request.headers().get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    match info.verb {
        _ if matches!(info.subresource.as_str(), "exec" | "attach" | "portforward" | "proxy" | "log") => "CONNECT",
        Verb::List if info.is_resource => "LIST",
        Verb::Watch if info.is_resource => "WATCH",
        Verb::Patch if content_type.starts_with(b"application/apply-patch") => "APPLY",
        _ => ["GET", "POST", "PUT", "PATCH", "DELETE"]
            .into_iter()
            .find(|known| request.method() == *known)
            .unwrap_or("other"),
    }
}

fn audit_id(request: &Request<InboundBody>) -> String {
    let given = request.headers().get(AUDIT_ID).and_then(|value| value.to_str().ok());
    match given.filter(|id| !id.is_empty() && id.len() <= AUDIT_ID_BYTES_MAX) {
        Some(id) => id.to_owned(),
        None => random_uuid(),
    }
}

/// From the thread's generator: `Uuid::new_v4` makes a system call, and a request needs two.
pub fn random_uuid() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}

/// The path with its percent escapes resolved.
fn decoded(path: &str) -> String {
    percent_encoding::percent_decode_str(path).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::catch_panic;

    #[tokio::test]
    async fn a_panic_in_a_handler_is_a_500() {
        let outcome = catch_panic::<()>(async { panic!("a defect") }).await;
        assert_eq!(outcome.map_err(|status| status.code), Err(500));
    }
}
