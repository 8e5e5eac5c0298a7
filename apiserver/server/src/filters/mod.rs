//! The filters that every request passes, in order: deadline, authentication, audit, tracing, impersonation,
//! priority and fairness, authorization. Behind them the router picks a handler.

mod deadline;
mod fairness;
mod max_in_flight;
mod traces;

pub use fairness::Fairness;
pub use traces::read_tracing_config;

use crate::app::App;
use crate::audit::RequestAudit;
use crate::http::{InboundBody, Peer, Reply};
use crate::{authn, bulk, nonresource, router, ticks};
use http::Request;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use xebec_api::{MINOR_VERSION_HEADER, Status};
use xebec_apiserver_core::request::{Query, RequestInfo, Verb};
use xebec_apiserver_core::{Recorder, SYSTEM_MASTERS, User};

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

/// One request and what is known about it before authentication. Its attributes are parsed once: what is authorized is
/// what the handler does.
pub struct Exchange {
    /// State shared by all requests.
    pub app: Arc<App>,
    /// The client's end of the connection.
    pub peer: Arc<Peer>,
    /// Verb, resource and name, or the path.
    pub info: RequestInfo,
    /// The query parameters.
    pub query: Query,
    /// Names the request in logs, the audit log and the response.
    pub audit_id: String,
    /// Takes warnings and audit annotations.
    pub recorder: Arc<Recorder>,
}

impl Exchange {
    /// Whether the request has no deadline, since its response is a stream.
    pub fn is_long_running(&self) -> bool {
        self.info.verb == Verb::Watch || is_proxied(&self.info)
    }
}

/// Whether the response comes from a backend that may take any time to send it.
pub fn is_proxied(info: &RequestInfo) -> bool {
    matches!(info.subresource.as_str(), "exec" | "attach" | "portforward" | "proxy" | "log")
}

/// Passes a request through all filters to its handler.
pub async fn run(exchange: &Exchange, request: Request<InboundBody>) -> Result<Reply, Status> {
    let Exchange { app, info, query, .. } = exchange;
    let is_below =
        |path: &str| info.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    if HEALTH_PATHS.into_iter().any(is_below) {
        return Ok(Box::pin(nonresource::health(app, &info.path, query)).await);
    }

    let mut audit = RequestAudit::default();
    let result = deadline::enforce(exchange, std::pin::pin!(authenticated(exchange, &mut audit, request))).await;
    audit.finish(exchange.is_long_running(), result).await
}

async fn authenticated(
    exchange: &Exchange,
    audit: &mut RequestAudit,
    mut request: Request<InboundBody>,
) -> Result<Reply, Status> {
    let Exchange { app, peer, info, .. } = exchange;

    // The audit event begins before a failed authentication is returned, so that failures are audited too.
    let received = jiff::Timestamp::now();
    let user = app.authenticator.authenticate(peer, &info.path, request.headers_mut()).await;
    audit.begin(exchange, received, user.as_ref(), &mut request).await?;
    let user = user?;

    let span = traces::begin(exchange, &user, &request, received);
    let result = span.scope(std::pin::pin!(as_user(exchange, audit, user, request))).await;
    traces::end(span, &result);
    result
}

async fn as_user(
    exchange: &Exchange,
    audit: &mut RequestAudit,
    mut user: User,
    mut request: Request<InboundBody>,
) -> Result<Reply, Status> {
    let Exchange { app, info, query, recorder, .. } = exchange;

    let header_bytes =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);
    let mut header_memory = app.bodies.reserve(&user.name);
    header_memory.grow_to(HEADER_COPIES * header_bytes.sum::<usize>())?;

    until_policy_is_read(app, &user).await?;
    if let Some((target, mode)) = authn::impersonate(exchange, &user, request.headers_mut()).await? {
        audit.impersonates(&target, mode.constraint());
        user = target;
    }

    if let Some(election) = nonresource::election_of(&info.path) {
        // An election is authorized as an update of the Lease that mirrors it.
        return Box::pin(nonresource::leadership(app, &user, request.method(), election, query)).await;
    }

    let is_renewal = ticks::is_renewal(info, &user);
    if is_renewal {
        waiting(recorder, ticks::until_renewals_are_due()).await;
    }

    // A watch holds its seat until its stream begins.
    let seat = waiting(recorder, app.fairness.admit(exchange, &user)).await?;
    if info.path == bulk::PATH {
        // Each of its writes is authorized by itself.
        return Box::pin(bulk::serve(exchange, &user, request)).await;
    }
    app.authorizer.check(&user, info, query, recorder).await?;

    let backlog = (!request.method().is_safe()).then_some(&*app.objects.store.backlog);
    let handler = std::pin::pin!(router::route(exchange, user, request));
    let mut reply = app.fairness.execute(&seat, backlog, handler).await?;
    seat.describe(reply.headers_mut());
    if is_renewal {
        // So that nodes need not poll `/version`.
        reply.headers_mut().insert(MINOR_VERSION_HEADER, app.objects.registry.features().release.minor().into());
    }
    Ok(reply)
}

/// Runs `future`, and leaves its time out of the request's SLI.
pub async fn waiting<T>(recorder: &Recorder, future: impl Future<Output = T>) -> T {
    let started = std::time::Instant::now();
    let output = future.await;
    recorder.add_wait(started.elapsed());
    output
}

/// A starting server would forbid everything until it has read the roles, and controllers would back off for long.
async fn until_policy_is_read(app: &App, user: &User) -> Result<(), Status> {
    if app.bootstrapped() || user.in_group(SYSTEM_MASTERS) {
        return Ok(());
    }
    if let Ok(_waiting) = POLICY_WAITERS.try_acquire()
        && app.until_bootstrapped(POLICY_WAIT_MAX).await
    {
        return Ok(());
    }
    Err(Status::service_unavailable("the server is starting and has not read its roles yet: is the store available?"))
}
