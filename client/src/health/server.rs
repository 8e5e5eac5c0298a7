//! The HTTP server of the endpoints.

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::pki_types::CertificateDer;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::secure::Security;
use super::slis::ProbeCounts;

/// Concurrent connections; more wait to be accepted.
const CONNECTIONS_MAX: usize = 64;
/// How long a client may take to send a request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A component's health and metrics.
pub trait Health: Send + Sync + 'static {
    /// Why it is not ready to work, if it is not.
    fn unready(&self) -> Option<String>;

    /// Its metrics in the text format of Prometheus.
    fn metrics(&self) -> String {
        String::new()
    }

    /// The scheduler's `/metrics/resources`.
    #[doc(hidden)]
    fn resource_metrics(&self) -> Option<String> {
        None
    }

    /// The response to `/healthz`, `/livez` or `/readyz`.
    fn check(&self, path: &str, _is_verbose: bool) -> (StatusCode, String) {
        match self.unready() {
            Some(reason) if path == "/readyz" => (StatusCode::SERVICE_UNAVAILABLE, reason),
            _ => (StatusCode::OK, "ok".to_owned()),
        }
    }
}

/// The address cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[error("failed to listen on {address}: {source}")]
pub struct HealthError {
    address: SocketAddr,
    #[source]
    source: std::io::Error,
}

impl HealthError {
    /// The address, and the system's reason.
    pub fn into_parts(self) -> (SocketAddr, std::io::Error) {
        (self.address, self.source)
    }
}

struct Server {
    health: Arc<dyn Health>,
    security: Option<Security>,
    probes: ProbeCounts,
}

/// Starts answering on `address` until `stop`; returns once it listens.
pub async fn start(
    address: SocketAddr,
    health: Arc<dyn Health>,
    stop: CancellationToken,
) -> Result<SocketAddr, HealthError> {
    listen(address, None, health, stop).await
}

pub(super) async fn listen(
    address: SocketAddr,
    security: Option<Security>,
    health: Arc<dyn Health>,
    stop: CancellationToken,
) -> Result<SocketAddr, HealthError> {
    let fail = |source| HealthError { address, source };
    let listener = TcpListener::bind(address).await.map_err(fail)?;
    let bound = listener.local_addr().map_err(fail)?;

    tokio::spawn(async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = accept(listener, Arc::new(Server { health, security, probes: ProbeCounts::default() })) => {}
        }
    });
    Ok(bound)
}

async fn accept(listener: TcpListener, server: Arc<Server>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let slot = slots.clone().acquire_owned().await;
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };

        let server = server.clone();
        tokio::spawn(async move {
            if let Err(error) = server.connect(stream).await {
                tracing::debug!(%error, "health connection ended");
            }
            drop(slot);
        });
    }
}

impl Server {
    async fn connect(&self, stream: TcpStream) -> std::io::Result<()> {
        let Some(security) = &self.security else { return self.serve(stream, &[]).await };
        let stream = tokio::time::timeout(HEAD_TIMEOUT, security.acceptor.accept(stream)).await??;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        self.serve(stream, &chain).await
    }

    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        chain: &[CertificateDer<'static>],
    ) -> std::io::Result<()> {
        let service =
            service_fn(|request| async move { Ok::<_, Infallible>(response(self.answer(request, chain).await)) });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        builder.serve_connection(TokioIo::new(stream), service).await.map_err(std::io::Error::other)
    }

    async fn answer(&self, request: Request<Incoming>, chain: &[CertificateDer<'static>]) -> (StatusCode, String) {
        let (head, _) = request.into_parts();
        let path = head.uri.path();
        if let Some(security) = &self.security
            && let Err(rejection) = security.check(chain, &head.headers, path).await
        {
            return rejection;
        }

        match path {
            "/healthz" | "/livez" | "/readyz" => {
                let response = self.health.check(path, head.uri.query().is_some_and(|query| query.contains("verbose")));
                self.probes.record(path, response.0);
                response
            }
            "/metrics" => (StatusCode::OK, self.health.metrics()),
            "/metrics/slis" => (StatusCode::OK, self.probes.encode(&*self.health)),
            "/metrics/resources" if let Some(text) = self.health.resource_metrics() => (StatusCode::OK, text),
            _ => (StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
        }
    }
}

fn response((code, body): (StatusCode, String)) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = code;
    response
        .headers_mut()
        .insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));
    response
}
