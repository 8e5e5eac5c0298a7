//! A request's way to its handler. Its attributes are parsed, and it passes the filters in order: deadline, authentication,
//! audit, tracing, impersonation, priority and fairness, authorization. Every outcome, a panic too, becomes a response and
//! is counted.

use crate::admission::DeniedWrites;
use crate::app::App;
use crate::audit::{Auditor, RequestAudit};
use crate::bootstrapped::Bootstrapped;
use crate::filters::{deadline, traces};
use crate::http::{Exchange, InboundBody, Outcome, Peer, Reply, RequestLabels};
use crate::http::{attributes, is_proxied, random_uuid, status_reply_to, waiting};
use crate::metrics_api::{self, Summaries};
use crate::nonresource::{self, Pages};
use crate::objects::Objects;
use crate::request::Impersonated;
use crate::{bulk, handlers, journal, ticks};
use ::http::header::{ACCEPT, CONTENT_TYPE, WARNING};
use ::http::{HeaderName, HeaderValue, Request};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tracing::Instrument as _;
use xebec_api::{MINOR_VERSION_HEADER, Status};
use xebec_apiserver_core::request::{RequestInfo, Verb};
use xebec_apiserver_core::{SYSTEM_MASTERS, User};
use xebec_traces::Tracer;

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Longest audit id taken over from a client, in bytes.
const AUDIT_ID_BYTES_MAX: usize = 64;
/// Paths that need no credentials, so that probes work before the RBAC policy is read.
const HEALTH_PATHS: [&str; 3] = ["/healthz", "/livez", "/readyz"];
/// Longest wait of a request for the RBAC policy to be read.
const POLICY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Memory that a byte of a request's headers takes while the request waits and is handled.
const HEADER_COPIES: usize = 8;
/// What HTTP/2 counts for a header besides its text, in bytes.
const HEADER_OVERHEAD_BYTES: usize = 32;

/// Requests that wait for the RBAC policy at once, in this process.
static POLICY_WAITERS: Semaphore = Semaphore::const_new(1024);

/// The server's shared state, and what only the filters and the routes need.
pub struct Router {
    pub app: App,
    /// Deadline of a request that is not long-running.
    pub request_timeout: Duration,
    /// Auditing, if there is an audit policy.
    pub auditor: Option<Arc<Auditor>>,
    /// Begins the spans of requests, if there is a tracing configuration.
    pub tracer: Option<Tracer>,
    /// The state of the paths that are no resources.
    pub pages: Pages,
    /// The kubelets' usage figures, for the metrics API.
    pub summaries: Summaries,
}

impl Router {
    /// Responds to one request, whatever happens.
    pub async fn handle(self: Arc<Self>, peer: Arc<Peer>, mut request: Request<InboundBody>) -> Reply {
        let started = Instant::now();
        let accept = request.headers().get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
        let (info, query) = attributes(&request);
        if info.path == bulk::PATH {
            let headers = bulk::OriginalHeaders(request.headers().clone());
            request.extensions_mut().insert(headers);
        }
        let verb = verb_label(&request, &info);
        let exchange = Exchange { peer, info, query, audit_id: audit_id(&request), recorder: Arc::default() };

        let Exchange { peer, info, audit_id, recorder, .. } = &exchange;
        let span =
            tracing::info_span!("request", method = %request.method(), info.path, audit_id, peer = %peer.address);
        // Boxed: the future holds every handler's state, too much for the stack of an unoptimised build.
        let handled = catch_panic(Box::pin(self.filtered(&exchange, request)));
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
        let labels = labels(&self.app.objects, info, verb);
        let reply = self.app.metrics.follow(&labels, exchange.is_long_running(), reply);
        self.app.metrics.observe(labels, &outcome);
        span.in_scope(|| tracing::debug!(code, took = ?started.elapsed(), "request finished"));
        reply
    }

    /// [`Self::handle`] for a write of a bulk request. Boxed, since the future of that request contains this one.
    fn handle_write(self: &Arc<Self>, peer: &Arc<Peer>, write: Request<InboundBody>) -> BoxFuture<'static, Reply> {
        Box::pin(Arc::clone(self).handle(Arc::clone(peer), write))
    }

    /// Passes a request through all filters to its handler.
    async fn filtered(self: &Arc<Self>, exchange: &Exchange, request: Request<InboundBody>) -> Result<Reply, Status> {
        let Exchange { info, query, .. } = exchange;
        let is_below =
            |path: &str| info.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        if HEALTH_PATHS.into_iter().any(is_below) {
            let mut reply = Box::pin(nonresource::health(&self.app, &info.path, query)).await;
            // `status` and `join` compare clocks by it. hyper's own is cached, and stands still after the clock was set back.
            if let Ok(now) = jiff::Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S GMT").to_string().try_into() {
                reply.headers_mut().insert(http::header::DATE, now);
            }
            return Ok(reply);
        }

        let usual = self.request_timeout;
        let timeout = journal::Route::of(&info.path).map_or(usual, |route| route.timeout(usual));
        let mut audit = RequestAudit::default();
        let result = {
            let handling = pin!(self.authenticated(exchange, &mut audit, request));
            deadline::enforce(exchange, timeout, handling).await
        };
        audit.finish(exchange.is_long_running(), result).await
    }

    async fn authenticated(
        self: &Arc<Self>,
        exchange: &Exchange,
        audit: &mut RequestAudit,
        mut request: Request<InboundBody>,
    ) -> Result<Reply, Status> {
        let Exchange { peer, info, .. } = exchange;

        // The audit event begins before a failed authentication is returned, so that failures are audited too.
        let received = jiff::Timestamp::now();
        let user = self.app.authenticator.authenticate(peer, &info.path, request.headers_mut()).await;
        audit.begin(self.auditor.as_ref(), exchange, received, user.as_ref(), &mut request).await?;
        let user = user?;

        let span = traces::begin(self.tracer.as_ref(), exchange, &user, &request, received);
        let result = span.scope(pin!(self.as_user(exchange, audit, user, request))).await;
        traces::end(span, &result);
        result
    }

    async fn as_user(
        self: &Arc<Self>,
        exchange: &Exchange,
        audit: &mut RequestAudit,
        mut user: User,
        mut request: Request<InboundBody>,
    ) -> Result<Reply, Status> {
        let app = &self.app;
        let Exchange { peer, info, query, recorder, .. } = exchange;

        let header_bytes =
            request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);
        let mut header_memory = app.bodies.reserve(&user.name);
        header_memory.grow_to(HEADER_COPIES * header_bytes.sum::<usize>())?;

        until_policy_is_read(&app.bootstrapped, &user).await?;
        if let Some((target, mode)) =
            app.authenticator.impersonate(&app.authorizer, exchange, &user, request.headers_mut()).await?
        {
            audit.impersonates(&target, mode.constraint());
            request.extensions_mut().insert(Impersonated { by: user.name.clone() });
            user = target;
            until_policy_is_read(&app.bootstrapped, &user).await?;
        }

        if let Some(election) = nonresource::election_of(&info.path) {
            // An election is authorized as an update of the Lease that mirrors it.
            return Box::pin(nonresource::leadership(app, &user, request.method(), election, query)).await;
        }

        let is_renewal = ticks::is_renewal(info, &user);
        if is_renewal {
            waiting(recorder, ticks::until_renewals_are_due()).await;
        }

        // A watch holds its seat until its initial events are sent.
        let has_backend = is_proxied(info) || app.aggregator.backend(&info.path).is_some();
        let seat = waiting(recorder, app.fairness.admit(info, &user, has_backend)).await?;
        if info.path == bulk::PATH {
            // Each of its writes is authorized by itself.
            return Box::pin(bulk::serve(&app.bodies, &user, request, |write| self.handle_write(peer, write))).await;
        }
        // The journal's paths authorize by themselves.
        if journal::Route::of(&info.path).is_none() {
            app.authorizer.check(&user, info, query, recorder).await?;
        }

        let backlog = (!request.method().is_safe()).then_some(&*app.objects.store.backlog);
        let _executing = (!exchange.is_long_running()).then(|| app.metrics.execute(!request.method().is_safe()));
        let is_watched = backlog.is_some() && query.get("dryRun").is_none() && DeniedWrites::concerns(&user, info);
        let handler = pin!(self.route(exchange, user, request));
        let result = app.fairness.execute(&seat, backlog, handler).await;
        if is_watched {
            app.denied_writes.record(info, result.as_ref().err(), jiff::Timestamp::now);
        }

        let mut reply = result?;
        app.fairness.finish(seat, &mut reply);
        if is_renewal {
            // So that nodes need not poll `/version`.
            reply.headers_mut().insert(MINOR_VERSION_HEADER, app.objects.registry.features().release.minor().into());
        }
        Ok(reply)
    }

    /// Passes an authorized request to its handler.
    async fn route(&self, exchange: &Exchange, user: User, mut request: Request<InboundBody>) -> Result<Reply, Status> {
        let app = &self.app;
        let Exchange { info, peer, .. } = exchange;
        if let Some(route) = journal::Route::of(&info.path) {
            let context = journal::Context {
                journal: app.journal.as_ref(),
                authorizer: &app.authorizer,
                bodies: &app.bodies,
                pipeline: &app.pipeline,
                exchange,
                user: &user,
            };
            return Box::pin(route.serve(context, request)).await;
        }

        // For `X-Forwarded-For`, if the request is proxied.
        request.extensions_mut().insert(Arc::clone(peer));

        if let Some(backend) = app.aggregator.route(&app.objects.registry, info).await? {
            xebec_traces::propagate(request.headers_mut());
            return Box::pin(backend.proxy(&app.egress, exchange, &user, request)).await;
        }
        if !info.is_resource {
            return Box::pin(nonresource::serve(app, &self.pages, &request, info)).await;
        }
        if metrics_api::serves(&app.objects, &app.aggregator, info) {
            return Box::pin(metrics_api::serve(
                &app.objects,
                &self.summaries,
                &app.egress,
                exchange,
                request.headers(),
            ))
            .await;
        }

        if !app.objects.registry.knows_release() {
            Box::pin(app.cluster_version.refresh()).await?;
        }
        let served = app.objects.find(&info.api_group, &info.api_version, &info.resource).await?;
        handlers::dispatch(app, handlers::parse(app, exchange, user, served, &request)?, request).await
    }
}

/// A starting server would forbid everything until it has read the roles, and controllers would back off for long.
async fn until_policy_is_read(bootstrapped: &Bootstrapped, user: &User) -> Result<(), Status> {
    if bootstrapped.is_set() || user.in_group(SYSTEM_MASTERS) {
        return Ok(());
    }
    if let Ok(_waiting) = POLICY_WAITERS.try_acquire()
        && bootstrapped.wait(POLICY_WAIT_MAX).await
    {
        return Ok(());
    }
    Err(Status::service_unavailable("the server is starting and has not read its roles yet: is the store available?"))
}

/// Makes a panic the 500 of its own request.
async fn catch_panic<T>(handling: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    AssertUnwindSafe(handling).catch_unwind().await.unwrap_or_else(|_| {
        tracing::error!("the handler panicked");
        Err(Status::internal_error("the request could not be handled"))
    })
}

/// A request's metric labels. They name only served resources, so that made-up paths cannot add series.
fn labels(objects: &Objects, info: &RequestInfo, verb: &'static str) -> RequestLabels {
    let group = &info.api_group;
    let version = &info.api_version;
    let plural = &info.resource;
    let built_in = objects.registry.find(group, version, plural).cloned();
    let served = built_in.or_else(|| objects.crd_registry().find(group, version, plural).cloned());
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

#[cfg(test)]
mod tests {
    use super::catch_panic;

    #[tokio::test]
    async fn a_panic_in_a_handler_is_a_500() {
        let outcome = catch_panic::<()>(async { panic!("a defect") }).await;
        assert_eq!(outcome.map_err(|status| status.code), Err(500));
    }
}
