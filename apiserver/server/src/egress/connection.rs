//! One outgoing connection: TCP, a CONNECT tunnel through it, TLS on top of either.

use super::Tls;
use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::{self, Connected};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, ServerName};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use xebec_api::Status;
use xebec_apiserver_core::egress::Endpoint;

/// Time for a TCP connection, name lookup included.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a TLS handshake, and for a node agent's response to CONNECT.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes read of a node agent's reason for not opening a tunnel.
const REFUSAL_BYTES_MAX: usize = 1024;

/// Why an outgoing connection or request failed.
#[derive(Debug, thiserror::Error)]
pub enum EgressError {
    /// The destination could not be looked up; the Status is for the client.
    #[error("{}", .0.message)]
    Lookup(Status),
    /// The destination could not be reached, or broke the protocol.
    #[error("{0}")]
    Failed(String),
}

impl EgressError {
    /// A failure with its causes, which HTTP libraries keep out of their own message.
    pub fn of(error: &dyn std::error::Error) -> Self {
        let causes = std::iter::successors(Some(error), |error| error.source());
        Self::Failed(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

impl From<Status> for EgressError {
    fn from(status: Status) -> Self {
        Self::Lookup(status)
    }
}

impl From<EgressError> for Status {
    fn from(error: EgressError) -> Self {
        match error {
            EgressError::Lookup(status) => status,
            EgressError::Failed(why) => Self::service_unavailable(format!("error trying to reach service: {why}")),
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// An open byte stream to a server.
pub struct Connection {
    stream: Box<dyn Stream>,
    peer_certificate: Option<CertificateDer<'static>>,
}

/// A node agent's response to CONNECT.
pub(super) enum Tunnel {
    /// The bytes now go to the pod.
    Open(Connection),
    /// The agent could not, or would not, reach the pod.
    Refused(String),
    /// The agent has no tunnels.
    Unavailable,
}

/// Opens a TCP connection.
pub(super) async fn dial(endpoint: &Endpoint) -> Result<Connection, EgressError> {
    let dialing = async {
        let stream = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    };
    let stream = within(DIAL_TIMEOUT, dialing).await;
    Ok(Connection::of(stream.map_err(|error| EgressError::Failed(format!("dial tcp {endpoint}: {error}")))?))
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"));
    tokio::time::timeout(limit, work).await.unwrap_or_else(timed_out)
}

impl Connection {
    fn of(stream: impl Stream + 'static) -> Self {
        Self { stream: Box::new(stream), peer_certificate: None }
    }

    /// The server's certificate, if the connection has TLS.
    pub(super) fn peer_certificate(&self) -> Option<&[u8]> {
        self.peer_certificate.as_deref()
    }

    /// Runs a TLS handshake over the connection.
    pub(super) async fn secure(self, tls: &Tls) -> Result<Self, EgressError> {
        let failed = |error: &dyn std::fmt::Display| EgressError::Failed(format!("tls: {}: {error}", tls.server_name));
        let name = ServerName::try_from(tls.server_name.clone()).map_err(|error| failed(&error))?;
        let handshake = tokio_rustls::TlsConnector::from(tls.config.clone()).connect(name, self.stream);
        let stream = within(HANDSHAKE_TIMEOUT, handshake).await.map_err(|error| failed(&error))?;

        let peer_certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        Ok(Self { stream: Box::new(stream), peer_certificate })
    }

    /// Sends one HTTP/1.1 request. The connection ends with the response's body, unless the response upgrades it.
    pub async fn send<B>(self, request: Request<B>) -> Result<Response<Incoming>, EgressError>
    where
        B: http_body::Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(self));
        let (mut sender, driver) = handshake.await.map_err(|error| EgressError::of(&error))?;
        tokio::spawn(async move {
            if let Err(error) = driver.with_upgrades().await {
                tracing::debug!(%error, "outgoing connection failed");
            }
        });

        sender.send_request(request).await.map_err(|error| EgressError::of(&error))
    }

    /// Asks the node agent or the proxy at the other end for a tunnel.
    pub(super) async fn tunnel(self, target: &Endpoint, header: Option<(&str, &str)>) -> Result<Tunnel, EgressError> {
        let authority = target.to_string();
        let mut request = Request::connect(&authority).header(HOST, &authority);
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let request = request.body(Empty::<Bytes>::new()).map_err(|error| EgressError::of(&error))?;

        let opening = async {
            let response = self.send(request).await?;
            match response.status() {
                StatusCode::OK => {
                    let upgraded = hyper::upgrade::on(response).await.map_err(|error| EgressError::of(&error))?;
                    Ok(Tunnel::Open(Self::of(TokioIo::new(upgraded))))
                }
                StatusCode::BAD_GATEWAY => {
                    let body = Limited::new(response.into_body(), REFUSAL_BYTES_MAX).collect().await;
                    let why = body.map(|body| body.to_bytes()).unwrap_or_default();
                    Ok(Tunnel::Refused(format!("dial tcp {target}: {}", String::from_utf8_lossy(&why).trim())))
                }
                _ => Ok(Tunnel::Unavailable),
            }
        };
        let timed_out = |_| Err(EgressError::Failed("no response to CONNECT".into()));
        tokio::time::timeout(HANDSHAKE_TIMEOUT, opening).await.unwrap_or_else(timed_out)
    }
}

impl connect::Connection for Connection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
