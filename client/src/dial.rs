//! Dials one of several masters, and the others at once if it does not respond.
//!
//! Each connection starts with the next master, so a client that was disconnected, or got a GOAWAY from a partitioned master,
//! reaches another.

use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::adaptive_timeout::AdaptiveTimeout;
use crate::single_flight::SingleFlight;
use crate::socket;

/// The first bound on resolving and connecting to one server.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The first bound on the TLS handshake with one server. A stopped process still accepts connections (its kernel does), so this
/// is what notices it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(2_000);

/// A server to dial.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The name its certificate must carry; `None` dials without TLS.
    pub(crate) tls_name: Option<ServerName<'static>>,
}

/// Why no server could be reached.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// Resolving, connecting or the handshake failed.
    #[error("failed to connect to {server}: {source}")]
    Io {
        /// Host and port.
        server: String,
        /// The error of the socket or of TLS.
        #[source]
        source: std::io::Error,
    },
    /// The server did not respond in time.
    #[error("timed out connecting to {server}")]
    Timeout {
        /// Host and port.
        server: String,
    },
    /// No server is configured.
    #[error("no server to connect to")]
    NoServer,
}

/// The connector under the HTTP client.
#[derive(Clone)]
pub(crate) struct Dial {
    servers: Arc<[Server]>,
    /// Which server is tried first by the next connection.
    next: Arc<AtomicUsize>,
    tls: Arc<ClientConfig>,
    connect_timeout: Arc<AdaptiveTimeout>,
    handshake_timeout: Arc<AdaptiveTimeout>,
    flight: Arc<SingleFlight>,
}

impl Dial {
    pub(crate) fn new(servers: Vec<Server>, tls: Arc<ClientConfig>) -> Self {
        // Each client starts at a random server, or all would use the first one and fail with it.
        let next = RandomState::new().hash_one(()) as usize % servers.len().max(1);
        Self {
            servers: servers.into(),
            next: Arc::new(next.into()),
            tls,
            connect_timeout: Arc::new(AdaptiveTimeout::new(CONNECT_TIMEOUT)),
            handshake_timeout: Arc::new(AdaptiveTimeout::new(HANDSHAKE_TIMEOUT)),
            flight: Arc::default(),
        }
    }

    pub(crate) fn tls(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.tls)
    }

    /// A dialer for the same servers, with changed TLS settings.
    pub(crate) fn with_tls(&self, change: impl FnOnce(&mut ClientConfig)) -> Self {
        let mut tls = ClientConfig::clone(&self.tls);
        change(&mut tls);
        Self { tls: Arc::new(tls), ..self.clone() }
    }

    /// A dialer for the same servers that waits as long for a connection as for a handshake.
    pub(crate) fn with_connect_timeout(&self, timeout: Duration) -> Self {
        Self { connect_timeout: Arc::new(AdaptiveTimeout::new(timeout)), ..self.with_handshake_timeout(timeout) }
    }

    /// A dialer for the same servers that waits longer for a handshake.
    pub(crate) fn with_handshake_timeout(&self, timeout: Duration) -> Self {
        Self { handshake_timeout: Arc::new(AdaptiveTimeout::new(timeout.max(HANDSHAKE_TIMEOUT))), ..self.clone() }
    }

    /// A dialer for a new pool of connections.
    pub(crate) fn for_new_pool(self) -> Self {
        Self { flight: Arc::default(), ..self }
    }

    /// The pool dials for every request that finds no connection, although one HTTP/2 connection serves them all: a component's
    /// informers would make dozens of handshakes at once, and on a slow server all of them would time out.
    async fn dial_once_for_all(self) -> Result<Link, DialError> {
        let is_shared = |dialed: &Result<Link, DialError>| dialed.as_ref().is_ok_and(|link| link.h2);
        if let Some(dialed) = self.flight.run(self.dial(), is_shared).await {
            return dialed;
        }

        // The pool gives the request that other connection, unless this dial fails first.
        tokio::time::sleep(self.handshake_timeout.get()).await;
        Err(DialError::Timeout { server: "the API server".to_owned() })
    }

    async fn dial(&self) -> Result<Link, DialError> {
        let count = self.servers.len();
        let first = self.next.load(Ordering::Relaxed);
        let mut failure = DialError::NoServer;
        for attempt in 0..count {
            let index = (first + attempt) % count;
            match self.dial_one(&self.servers[index]).await {
                Ok(link) => {
                    self.next.store(index + 1, Ordering::Relaxed);
                    return Ok(link);
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to connect to an API server");
                    // The request may time out before the last server is tried; its retry must not begin here again.
                    self.next.store(index + 1, Ordering::Relaxed);
                    failure = error;
                }
            }
        }

        self.next.store(first.wrapping_add(1), Ordering::Relaxed);
        Err(failure)
    }

    async fn dial_one(&self, server: &Server) -> Result<Link, DialError> {
        let name = || format!("{}:{}", server.host, server.port);
        let io = |source| DialError::Io { server: name(), source };

        let connecting = TcpStream::connect((server.host.as_str(), server.port));
        let tcp = self
            .connect_timeout
            .run(connecting)
            .await
            .map_err(|_| DialError::Timeout { server: name() })?
            .map_err(io)?;
        socket::notice_vanished_peer(&tcp).map_err(io)?;

        let Some(tls_name) = server.tls_name.clone() else {
            return Ok(Link { io: TokioIo::new(Box::new(tcp)), h2: false });
        };
        let handshake = TlsConnector::from(self.tls.clone()).connect(tls_name, tcp);
        let stream = self
            .handshake_timeout
            .run(handshake)
            .await
            .map_err(|_| DialError::Timeout { server: name() })?
            .map_err(io)?;
        let h2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok(Link { io: TokioIo::new(Box::new(stream)), h2 })
    }
}

impl tower::Service<Uri> for Dial {
    type Response = Link;
    type Error = DialError;
    type Future = Pin<Box<dyn Future<Output = Result<Link, DialError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), DialError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().dial_once_for_all())
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// An established connection, plain or TLS.
pub(crate) struct Link {
    io: TokioIo<Box<dyn Stream>>,
    h2: bool,
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        if self.h2 { Connected::new().negotiated_h2() } else { Connected::new() }
    }
}

impl hyper::rt::Read for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl hyper::rt::Write for Link {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
