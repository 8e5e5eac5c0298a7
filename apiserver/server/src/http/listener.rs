//! The listener: TLS, HTTP/1.1 and HTTP/2 on one port, graceful shutdown.

use super::CertifiedConnections;
use super::reply::Reply;
use super::{ClientCertificate, InboundBody, Throttle, Upgrade};
use crate::store_health::StoreHealth;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nix::sys::socket::{Backlog, listen};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use xebec_client::connection_shares::{ConnectionShares, Slot};
use xebec_store_write_coalescing::CoalescingStream;

/// Time a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time a client may take to send a request's head.
const HEADER_TIMEOUT: Duration = Duration::from_secs(32);
/// Time for a new connection's first request, before it is told to close. The client has sent it, and could not tell if it ran.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// Bytes of a request's headers, as upstream. ID tokens and impersonation grow with a user's groups.
const HEADER_BYTES_MAX: u32 = 1 << 20;
/// Header lines of an HTTP/1 request.
const HEADERS_MAX: usize = 4096;
/// Streams of one HTTP/2 connection; client-go multiplexes all its watches over one.
const STREAMS_MAX: u32 = 1000;
/// Limit on a connection's streams that are reset before they are accepted, and on those that it ever resets for errors.
/// Beyond it the connection closes, with all its watches. h2's default of 20 is too low for a client that closes its watches
/// while the server is busy. Each reset takes memory, so there must be a limit (CVE-2023-44487, RUSTSEC-2024-0003).
const RESETS_MAX: usize = STREAMS_MAX as usize;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Bytes of one system call: three TLS records. A pod's event is buffered for it, a full frame of a list is not.
const COALESCED_BYTES_MAX: usize = 48 * 1024;
const WRITE_THROUGH_BYTES_MIN: usize = 12 * 1024;
/// Connections open at once. Beyond that, a new one displaces one of the client that holds the most.
const CONNECTIONS_MAX: usize = 16_384;
/// Pause after the system refused to accept a connection (file descriptors used up).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// When a master dies, all its clients connect to the others at once.
static HANDSHAKES: LazyLock<Throttle> = LazyLock::new(Throttle::default);

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The TCP source address, which a proxy may hide.
    pub address: SocketAddr,
    /// Its verified client certificate.
    pub certificate: Option<ClientCertificate>,
}

/// Listens with the longest accept queue, as Go does. Tokio's 128 connections overflow when a failed master's nodes arrive.
pub(crate) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    listen(&listener, Backlog::MAXCONN)?;
    Ok(listener)
}

/// Serves connections until `stop`, then lets requests finish for `grace`. While the store is unreachable, connections close
/// after their requests in flight (HTTP/2: GOAWAY), so that their clients reconnect.
pub async fn serve<H, F>(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    handle: H,
    store_health: &StoreHealth,
    certified: &Arc<CertifiedConnections>,
    stop: CancellationToken,
    grace: Duration,
) where
    H: Fn(Arc<Peer>, http::Request<InboundBody>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    let acceptor = tokio_rustls::TlsAcceptor::from(tls);
    let mut goaway = CancellationToken::new();
    let tasks = TaskTracker::new();
    let connections = ConnectionShares::new(CONNECTIONS_MAX);

    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            () = store_health.goaway_wanted() => {
                std::mem::take(&mut goaway).cancel();
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "listener: accept");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        let slot = Arc::new(connections.admit(address.ip()));
        let acceptor = acceptor.clone();
        let handle = handle.clone();
        let goaway = goaway.clone();
        let certified = Arc::clone(certified);
        tasks.spawn(async move {
            let served = slot.serve(connection(acceptor, stream, address, &slot, &certified, handle, goaway)).await;
            if served.is_none() && slot.is_displaced() {
                tracing::warn!(%address, "too many connections; closed the oldest of the client that holds the most");
            }
        });
    }

    drop(listener);
    goaway.cancel();
    tasks.close();
    if tokio::time::timeout(grace, tasks.wait()).await.is_err() {
        tracing::info!("listener: connections remained at the end of the grace period");
    }
}

/// Fails if the client has given up while its connection waited. Handshakes for such clients would keep the wait longer than
/// every client's timeout, so that none connects.
async fn until_client_hello(stream: &TcpStream) -> io::Result<()> {
    let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
    if is_closed { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
}

async fn connection<H, F>(
    acceptor: tokio_rustls::TlsAcceptor,
    stream: TcpStream,
    address: SocketAddr,
    slot: &Arc<Slot>,
    certified: &CertifiedConnections,
    handle: H,
    goaway: CancellationToken,
) where
    H: Fn(Arc<Peer>, http::Request<InboundBody>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%address, %error, "listener: no delay");
    }

    let handshake = async {
        until_client_hello(&stream).await?;
        acceptor.accept(stream).await
    };
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, HANDSHAKES.run(handshake)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::debug!(%address, %error, "TLS handshake");
            return;
        }
        Err(_) => return,
    };

    let certificate = stream.get_ref().1.peer_certificates().and_then(ClientCertificate::new);
    let peer = Arc::new(Peer { address, certificate });
    if let Some(certificate) = &peer.certificate {
        slot.assign_to(&certificate.identity.common_name);
        certified.add(slot, &peer);
    }

    let first_request = CancellationToken::new();
    let has_request = first_request.clone();
    let slot = Arc::clone(slot);
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        Upgrade::offer(&mut request, &slot);
        if !has_request.is_cancelled() {
            has_request.cancel();
        }
        let reply = handle(Arc::clone(&peer), request.map(InboundBody::Streamed));
        async move { Ok::<_, Infallible>(reply.await) }
    });

    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);

    // Only HTTP/2 has several responses to send with one system call.
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let stream = if is_http2 {
        Either::Left(CoalescingStream::with_limits(stream, COALESCED_BYTES_MAX, WRITE_THROUGH_BYTES_MIN))
    } else {
        Either::Right(stream)
    };
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));

    let must_close = async {
        goaway.cancelled().await;
        tokio::time::timeout(FIRST_REQUEST_GRACE, first_request.cancelled()).await.ok();
    };
    let served = async {
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = must_close => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };

    // hyper times HTTP/1 headers only once it knows the protocol, and HTTP/2 headers never.
    let stays_silent = async {
        if tokio::time::timeout(HEADER_TIMEOUT, first_request.cancelled()).await.is_ok() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        ended = served => {
            if let Err(error) = ended {
                tracing::debug!(%address, error, "connection failed");
            }
        }
        () = stays_silent => tracing::debug!(%address, "closed a connection that sent no request"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;

    async fn on_loopback() -> (TcpListener, SocketAddr) {
        let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn hundreds_of_clients_connect_before_the_first_is_accepted() {
        let (_listener, address) = on_loopback().await;
        let connections = futures::future::try_join_all((0..300).map(|_| TcpStream::connect(address)));
        assert_eq!(tokio::time::timeout(HANDSHAKE_TIMEOUT, connections).await.unwrap().unwrap().len(), 300);
    }

    #[tokio::test]
    async fn only_a_client_that_still_waits_gets_a_handshake() {
        let (listener, address) = on_loopback().await;
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"hello").await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        until_client_hello(&accepted).await.unwrap();

        drop(client);
        let is_noticed = async {
            while until_client_hello(&accepted).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(HANDSHAKE_TIMEOUT, is_noticed).await.unwrap();
    }
}
