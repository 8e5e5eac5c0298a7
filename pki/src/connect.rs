//! A connector for HTTP clients that dials with our TLS configuration, or in the clear for `http://` addresses.

use std::{
    future::Future,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream, lookup_host},
    sync::Semaphore,
    task::spawn_blocking,
    time::timeout,
};
use tokio_util::either::Either;

/// Timeout of connecting, and of the TLS handshake, as Go's default transport has for the latter. A caller that has another
/// server to try sets a shorter one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Dials `https://` with TLS and `http://` without; a `tower::Service<Uri>` as hyper and tonic want one.
#[derive(Clone)]
pub struct TlsConnector {
    config: Option<Arc<ClientConfig>>,
    socket: Option<PathBuf>,
    lookups: Option<Arc<Semaphore>>,
}

impl TlsConnector {
    /// A connector for `https://` addresses; `http://` ones are dialled in the clear.
    pub fn new(config: Arc<ClientConfig>) -> Self {
        Self { config: Some(config), socket: None, lookups: None }
    }

    /// A connector without CAs, for `http://` addresses only.
    pub fn plaintext() -> Self {
        Self { config: None, socket: None, lookups: None }
    }

    /// Connects to this Unix socket, whatever host a URI names.
    #[must_use]
    pub fn through_socket(self, path: &Path) -> Self {
        Self { socket: Some(path.to_owned()), ..self }
    }

    /// Limits concurrent DNS lookups. `getaddrinfo` blocks a thread and cannot be cancelled, so without a limit an
    /// unresponsive name server exhausts the runtime's blocking threads.
    #[must_use]
    pub fn with_lookups(self, lookups: Arc<Semaphore>) -> Self {
        Self { lookups: Some(lookups), ..self }
    }
}

/// The transport of a connection.
type Wire = Either<TcpStream, UnixStream>;

/// A connection, encrypted or not.
pub enum TlsIo {
    /// Without TLS.
    Plain(Wire),
    /// With TLS.
    Tls(Box<tokio_rustls::client::TlsStream<Wire>>),
}

impl tower::Service<Uri> for TlsConnector {
    type Response = TokioIo<TlsIo>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { config, socket, lookups } = self.clone();
        Box::pin(async move {
            timeout(CONNECT_TIMEOUT, dial(uri, config, socket, lookups))
                .await
                .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out")))
        })
    }
}

/// The verified certificate (DER) that a server presents to a new connection.
///
/// # Errors
/// There is no connection, or the handshake fails.
pub async fn served_certificate(address: SocketAddr, config: Arc<ClientConfig>) -> io::Result<Vec<u8>> {
    let handshake = async {
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::from(address.ip());
        tokio_rustls::TlsConnector::from(config).connect(name, stream).await
    };
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
    let stream = timeout(CONNECT_TIMEOUT, handshake).await.map_err(late)??;
    let leaf = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    leaf.map(|leaf| leaf.to_vec()).ok_or_else(|| io::Error::other("the server presented no certificate"))
}

async fn resolve(host: &str, port: u16, lookups: Option<Arc<Semaphore>>) -> io::Result<Vec<SocketAddr>> {
    let lookups = match lookups {
        Some(lookups) if host.parse::<IpAddr>().is_err() => lookups,
        _ => return Ok(lookup_host((host, port)).await?.collect()),
    };

    let permit = lookups.acquire_owned().await.map_err(io::Error::other)?;
    let host = host.to_owned();
    let looking = spawn_blocking(move || {
        // Held until the lookup returns, even if the caller has timed out.
        let _permit = permit;
        Ok((host.as_str(), port).to_socket_addrs()?.collect())
    });
    looking.await?
}

async fn dial(
    uri: Uri,
    config: Option<Arc<ClientConfig>>,
    socket: Option<PathBuf>,
    lookups: Option<Arc<Semaphore>>,
) -> io::Result<TokioIo<TlsIo>> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidInput, reason);
    let host = uri.host().ok_or_else(|| invalid(format!("{uri} names no host")))?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let encrypted = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if encrypted { 443 } else { 80 });

    let stream = match socket {
        Some(path) => Either::Right(UnixStream::connect(path).await?),
        None => {
            let stream = TcpStream::connect(&*resolve(host, port, lookups).await?).await?;
            stream.set_nodelay(true)?;
            Either::Left(stream)
        }
    };
    if !encrypted {
        return Ok(TokioIo::new(TlsIo::Plain(stream)));
    }

    let config =
        config.ok_or_else(|| invalid(format!("{uri} needs TLS, but no certificate authority is configured")))?;
    let name = ServerName::try_from(host.to_owned()).map_err(|e| invalid(format!("{host}: {e}")))?;
    let stream = tokio_rustls::TlsConnector::from(config).connect(name, stream).await?;
    Ok(TokioIo::new(TlsIo::Tls(Box::new(stream))))
}

impl hyper_util::client::legacy::connect::Connection for TlsIo {
    fn connected(&self) -> hyper_util::client::legacy::connect::Connected {
        let connected = hyper_util::client::legacy::connect::Connected::new();
        match self {
            Self::Tls(stream) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => connected.negotiated_h2(),
            _ => connected,
        }
    }
}

impl AsyncRead for TlsIo {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for TlsIo {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    /// Vectored write. [`AsyncWrite::is_write_vectored`] keeps its default, so only callers that opt in use it.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
