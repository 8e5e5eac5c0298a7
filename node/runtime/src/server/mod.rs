//! The kubelet's HTTPS server: logs, streams into containers, tunnels to pods, health and metrics.
//!
//! A client presents a certificate of the cluster CA, or a bearer token. `system:masters` may do everything; for any other client a
//! SubjectAccessReview decides (`pkg/kubelet/server/auth.go`).

mod access;
mod cadvisor;
mod compressed_logs;
mod exposition;
mod log_query;
mod log_socket;
mod logs;
mod metrics;
mod node_logs;
mod revocations;
mod spdy;
mod stats;
mod stream;
mod summary_details;
mod tunnel;
mod websocket;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use xebec_client::{
    connection_shares::{ConnectionShares, Slot},
    delegation::Reviewer,
    error_text::{server_message, with_causes},
};
use xebec_node_core::cgroup::Driver;
use xebec_pki::{CertificateSummary, Identity, ServerTls, server_config};

pub(crate) use self::node_logs::LogAccess;
use self::revocations::{Revocable, Revocations};
use crate::{bootstrap::Identities, kubelet::Kubelet, watchdog};

/// Most connections served at a time.
const CONNECTIONS_MAX: usize = 1_000;
/// Pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// Bound on a TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Time for a client to send a request's headers, which also bounds an idle connection (upstream's `IdleTimeout`).
const HEADER_TIMEOUT: Duration = Duration::from_secs(120);
/// TCP keepalive: idle time before the first probe and time between probes, in seconds, and the number of probes.
const KEEPALIVE_SECONDS: u32 = 15;
const KEEPALIVE_PROBES: u32 = 4;
/// How often a missing serving certificate is looked for.
const CERTIFICATE_POLL: Duration = Duration::from_millis(200);

pub(crate) type Body = BoxBody<Bytes, std::io::Error>;

/// With what the server shows itself.
pub(crate) struct ServerIdentity {
    pub(crate) identities: Identities,
    pub(crate) stem: &'static str,
    pub(crate) common_name: String,
}

/// What the flags decide about responses.
pub(crate) struct Options {
    /// The `KubeletConfiguration` in effect, for `/configz`.
    pub(crate) config: serde_json::Value,
    /// Where tunnels may lead, beside this node's own pods.
    pub(crate) cluster_cidrs: Vec<ipnet::IpNet>,
    pub(crate) log_access: LogAccess,
}

/// What requests are served with.
pub(crate) struct Context {
    pub(crate) kubelet: Arc<Kubelet>,
    reviewer: Reviewer,
    revocations: Arc<Revocations>,
    tunnels: ConnectionShares,
    cluster_cidrs: Vec<ipnet::IpNet>,
    stats: stats::Sampler,
    node_logs: node_logs::NodeLogs,
    /// The `KubeletConfiguration` in effect.
    config: serde_json::Value,
}

/// Serves until `stop`, from when there is a certificate to show.
pub(crate) async fn run(
    listener: TcpListener,
    kubelet: Arc<Kubelet>,
    identity: ServerIdentity,
    options: Options,
    client: kube::Client,
    stop: CancellationToken,
) {
    while !identity.identities.is_good(identity.stem, &identity.common_name) {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CERTIFICATE_POLL) => {}
        }
    }

    let (cert, key) = identity.identities.pair(identity.stem);
    let tls = ServerTls {
        cert,
        key,
        client_ca: Some(identity.identities.ca()),
        require_client_cert: false,
        alpn: vec![b"http/1.1".to_vec()],
    };
    let config = match server_config(&tls) {
        Ok(config) => config,
        Err(error) => {
            tracing::error!(%error, "failed to load the kubelet's serving certificate");
            return;
        }
    };
    let acceptor = tokio_rustls::TlsAcceptor::from(config);

    let context = Arc::new(Context {
        kubelet,
        reviewer: Reviewer::new(client.clone()),
        revocations: Arc::new(Revocations::new(client)),
        stats: stats::Sampler::default(),
        node_logs: node_logs::NodeLogs::new(options.log_access),
        config: options.config,
        cluster_cidrs: options.cluster_cidrs,
        tunnels: ConnectionShares::new(tunnel::TUNNELS_MAX),
    });

    let shares = ConnectionShares::new(CONNECTIONS_MAX);
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let Ok((stream, client)) = accepted else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };

        let slot = Arc::new(shares.admit(client.ip()));
        let connection = serve(stream, acceptor.clone(), context.clone(), slot.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move { slot.serve(connection).await }));
    }
}

/// Enables TCP keepalive: a tunnel or a followed log would otherwise outlive a peer whose host is gone.
fn detect_dead_peer(stream: &tokio::net::TcpStream) -> std::io::Result<()> {
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEPALIVE_PROBES)?;
    stream.set_nodelay(true)
}

fn http_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder
}

async fn serve(
    stream: tokio::net::TcpStream,
    acceptor: tokio_rustls::TlsAcceptor,
    context: Arc<Context>,
    slot: Arc<Slot>,
) {
    if let Err(error) = detect_dead_peer(&stream) {
        tracing::debug!(%error, "failed to enable TCP keepalive");
    }

    let stream = match tokio::time::timeout(HANDSHAKE_MAX, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%error, "kubelet TLS handshake failed"),
        Err(_) => return,
    };
    let peer = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let parse = |der: &[u8]| Ok::<_, xebec_pki::Error>((Identity::from_der(der)?, CertificateSummary::from_der(der)?));
    let Ok(peer) = peer.map(|der| parse(der)).transpose() else { return };

    let stream = Revocable::new(stream);
    if let Some((user, certificate)) = &peer {
        context.revocations.clone().follow(&stream, user.common_name.clone(), certificate.clone());
    }

    let service = service_fn(move |request| {
        let context = context.clone();
        let peer = peer.clone();
        let slot = slot.clone();
        async move { Ok::<_, std::convert::Infallible>(answer(request, &context, peer, &slot).await) }
    });
    if let Err(error) = http_builder().serve_connection(TokioIo::new(stream), service).with_upgrades().await {
        tracing::debug!(%error, "kubelet connection failed");
    }
}

async fn authenticate(
    context: &Context,
    peer: Option<(Identity, CertificateSummary)>,
    headers: &http::HeaderMap,
) -> Option<Identity> {
    if let Some((user, certificate)) = peer {
        let is_revoked = context.revocations.covers(&user.common_name, &certificate).await;
        return (!is_revoked).then_some(user);
    }

    context.reviewer.authenticate(headers).await.unwrap_or_else(|error| {
        tracing::warn!(error = with_causes(&error), "failed to review a bearer token");
        None
    })
}

async fn answer(
    request: Request<Incoming>,
    context: &Context,
    peer: Option<(Identity, CertificateSummary)>,
    slot: &Slot,
) -> Response<Body> {
    let Some(peer) = &authenticate(context, peer, request.headers()).await else {
        return plain(StatusCode::UNAUTHORIZED, "Unauthorized");
    };

    let path = request.uri().path().to_owned();
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let Some(permission) = access::Permission::of(request.method(), &parts) else {
        return plain(StatusCode::METHOD_NOT_ALLOWED, "405 method not allowed");
    };
    let node = &context.kubelet.settings.node_name;
    let mut decision = context.reviewer.may(peer, permission.on(node)).await;
    if let (Ok(false), Some(broader)) = (&decision, permission.broader()) {
        decision = context.reviewer.may(peer, broader.on(node)).await;
    }
    match decision {
        Ok(true) => {}
        Ok(false) => {
            let user = &peer.common_name;
            let access::Permission { verb, subresource } = permission;
            let message = format!("Forbidden (user={user}, verb={verb}, resource=nodes, subresource={subresource})");
            return plain(StatusCode::FORBIDDEN, message);
        }
        Err(error) => {
            let message = format!("Authorization error: {}", server_message(&error));
            return plain(StatusCode::INTERNAL_SERVER_ERROR, message);
        }
    }

    // The API server follows logs for all tenants, so each namespace's count as a client of their own.
    match parts.as_slice() {
        ["containerLogs", namespace, ..] => slot.assign_to(&format!("{}/{namespace}", peer.common_name)),
        _ => slot.assign_to(&peer.common_name),
    }

    match (request.method(), parts.as_slice()) {
        (&Method::CONNECT, _) => tunnel::serve(context, request).await,
        (&Method::GET, ["healthz" | "livez" | "readyz"] | ["healthz", "syncloop"]) => health(watchdog::stalled_loop()),
        (&Method::GET, ["healthz", "ping"]) => health(None),
        (&Method::GET, ["metrics", rest @ ..]) => stats_response(metrics::serve(context, rest).await),
        (&Method::GET, ["stats", "summary"]) => {
            let pairs = query_pairs(request.uri().query().unwrap_or_default());
            let is_brief = pairs.iter().any(|(name, value)| name == "only_cpu_and_memory" && value == "true");
            stats_response(context.stats.summary(&context.kubelet, is_brief).await.map(|summary| json(&summary)))
        }
        (&Method::GET, ["configz"]) => json(&configz(&context.config, context.kubelet.cgroup_driver().await)),
        (&Method::GET | &Method::POST, ["logs", rest @ ..]) => {
            context.node_logs.serve(rest, request.uri().query().unwrap_or_default()).await
        }
        (&Method::GET, ["pods"]) => metrics::pods(&context.kubelet.pods()),
        (&Method::GET, ["runningpods"]) => metrics::pods(&context.kubelet.running_pods()),
        (&Method::GET, ["containerLogs", namespace, pod, container]) => {
            logs::serve(&context.kubelet, namespace, pod, container, request).await
        }
        (&Method::GET | &Method::POST, [kind @ ("exec" | "attach"), namespace, pod, container])
        | (&Method::GET | &Method::POST, [kind @ ("exec" | "attach"), namespace, pod, _, container]) => {
            let kind = kind.to_string();
            let target = [namespace, pod, container].map(|part| part.to_string());
            stream::serve(context.kubelet.clone(), &kind, target, request).await
        }
        (&Method::GET | &Method::POST, ["portForward", namespace, pod] | ["portForward", namespace, pod, _]) => {
            let target = [namespace.to_string(), pod.to_string(), String::new()];
            stream::serve(context.kubelet.clone(), "portForward", target, request).await
        }
        (method, path) => not_served(method, path),
    }
}

fn not_served(method: &Method, path: &[&str]) -> Response<Body> {
    let Some(allowed) = access::other_methods(method, path) else {
        return plain(StatusCode::NOT_FOUND, "404 page not found");
    };
    let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "405 method not allowed");
    response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static(allowed));
    response
}

/// The configuration with the cgroup driver in use, which the runtime chooses rather than the flag.
fn configz(config: &serde_json::Value, driver: Option<Driver>) -> serde_json::Value {
    let mut config = config.clone();
    if let Some(driver) = driver {
        config["cgroupDriver"] = driver.as_str().into();
    }
    serde_json::json!({"kubeletconfig": config})
}

fn health(stalled_loop: Option<&str>) -> Response<Body> {
    match stalled_loop {
        // Without a newline, since checkers compare the whole body.
        None => plain(StatusCode::OK, "").map(|_| full("ok")),
        Some(name) => plain(StatusCode::INTERNAL_SERVER_ERROR, format!("[-]syncloop failed: {name} has stalled")),
    }
}

fn stats_response(result: Result<Response<Body>, crate::runtime::RuntimeError>) -> Response<Body> {
    result.unwrap_or_else(|error| {
        plain(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to get container stats: {error}"))
    })
}

pub(crate) fn full(content: impl Into<Bytes>) -> Body {
    Full::new(content.into()).map_err(|never| match never {}).boxed()
}

pub(crate) fn plain(status: StatusCode, text: impl Into<String>) -> Response<Body> {
    let mut answer = Response::new(full(text.into() + "\n"));
    *answer.status_mut() = status;
    answer.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain; charset=utf-8"));
    answer
}

pub(crate) fn json(value: &serde_json::Value) -> Response<Body> {
    let mut answer = Response::new(full(value.to_string()));
    answer.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    answer
}

/// Pairs of a query, decoded.
pub(crate) fn query_pairs(query: &str) -> Vec<(String, String)> {
    form_urlencoded::parse(query.as_bytes()).into_owned().collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn queries_are_decoded() {
        let pairs = super::query_pairs("command=sh&command=-c&command=echo+a%26b&tty");
        let values: Vec<&str> = pairs.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values, ["sh", "-c", "echo a&b", ""]);
    }

    #[test]
    fn configz_shows_the_cgroup_driver_that_the_runtime_has_chosen() {
        let flags = serde_json::json!({"cgroupDriver": "cgroupfs"});
        let shown = |driver| super::configz(&flags, driver)["kubeletconfig"]["cgroupDriver"].clone();
        assert_eq!([shown(Some(super::Driver::Systemd)), shown(None)], ["systemd", "cgroupfs"]);
    }
}
