//! A layer-4 load balancer over the masters, so that the loss of one disconnects no client for long.
//!
//! It chooses a backend that has not failed lately, goes on to the next at once when one does not connect, and copies
//! both ways. TLS passes through untouched. Because the kernel of a stopped process still accepts connections, a client's
//! first flight (its TLS ClientHello) is replayed to the next backend when the first answers nothing in time; before the
//! server's first byte nothing has happened that could happen twice.

use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::adaptive_timeout::AdaptiveTimeout;
use crate::socket;

/// How long connecting to a backend may take at first.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for a client to send its first bytes, so that silent ones cannot use up the connection limit.
const FIRST_FLIGHT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a backend to respond to a TLS ClientHello before another is tried, at first.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// How long a backend that failed is tried last.
const PENALTY: Duration = Duration::from_secs(2);
/// Concurrent connections; beyond it new ones wait in the listener's backlog.
const CONNECTIONS_MAX: usize = 16_384;
/// Bytes copied at a time, per direction.
const COPY_BYTES: usize = 16 * 1024;
/// Rounds over all backends for one client before it is hung up on.
const ROUNDS_MAX: usize = 3;
/// Pause between such rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Pause after the listener failed to accept (out of file descriptors, say).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// First byte of a TLS handshake record (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

/// Flags of `xebec balancer`.
#[derive(Clone, Debug, clap::Args)]
pub struct BalancerFlags {
    /// Address to listen on (IP:PORT).
    #[arg(long, default_value = "127.0.0.1:6443")]
    pub listen: SocketAddr,
    /// Addresses of the API servers (IP:PORT), comma-separated.
    #[arg(long, required = true, value_delimiter = ',')]
    pub backends: Vec<SocketAddr>,
}

/// Why the balancer cannot run.
#[derive(Debug, thiserror::Error)]
pub enum BalancerError {
    /// The list of backends is empty.
    #[error("no backend addresses given")]
    NoBackends,
    /// The address cannot be listened on.
    #[error("failed to listen on {listen}: {source}")]
    Listen {
        /// The value of `--listen`.
        listen: SocketAddr,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
}

/// Listens on `listen` and balances over `backends` until `stop`.
pub async fn run(listen: SocketAddr, backends: Vec<SocketAddr>, stop: CancellationToken) -> Result<(), BalancerError> {
    let listener = TcpListener::bind(listen).await.map_err(|source| BalancerError::Listen { listen, source })?;
    serve(listener, backends, stop).await
}

/// Balances connections of an existing listener until `stop`.
pub async fn serve(
    listener: TcpListener,
    backends: Vec<SocketAddr>,
    stop: CancellationToken,
) -> Result<(), BalancerError> {
    if backends.is_empty() {
        return Err(BalancerError::NoBackends);
    }

    let pool = Arc::new(Pool::new(backends));
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();

    loop {
        while connections.try_join_next().is_some() {}
        let accepted = async {
            let slot = slots.clone().acquire_owned().await;
            (listener.accept().await, slot)
        };
        let (accepted, slot) = tokio::select! {
            () = stop.cancelled() => break,
            accepted = accepted => accepted,
        };

        match accepted {
            Ok((client, _)) => {
                let pool = pool.clone();
                connections.spawn(async move {
                    if let Err(error) = relay(client, &pool).await {
                        tracing::debug!(%error, "connection ended");
                    }
                    drop(slot);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    connections.shutdown().await;
    Ok(())
}

/// The backends, with their recent failures.
struct Pool {
    backends: Vec<Backend>,
    next: AtomicUsize,
    connect_timeout: AdaptiveTimeout,
    first_response_timeout: AdaptiveTimeout,
}

struct Backend {
    address: SocketAddr,
    /// When it last failed, unless it has worked since.
    failed: Mutex<Option<Instant>>,
}

impl Pool {
    fn new(backends: Vec<SocketAddr>) -> Self {
        let backends = backends.into_iter().map(|address| Backend { address, failed: Mutex::default() }).collect();
        Self {
            backends,
            next: AtomicUsize::new(0),
            connect_timeout: AdaptiveTimeout::new(CONNECT_TIMEOUT),
            first_response_timeout: AdaptiveTimeout::new(FIRST_RESPONSE_TIMEOUT),
        }
    }

    /// All backends in the order in which to try them: round robin, those that failed lately last.
    fn order(&self) -> Vec<&Backend> {
        let count = self.backends.len();
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let mut order: Vec<_> = (0..count).map(|offset| &self.backends[first.wrapping_add(offset) % count]).collect();
        order.sort_by_key(|backend| backend.has_failed_recently());
        order
    }
}

impl Backend {
    fn has_failed_recently(&self) -> bool {
        self.failed.lock().is_some_and(|at| at.elapsed() < PENALTY)
    }

    fn mark(&self, works: bool) {
        let was = std::mem::replace(&mut *self.failed.lock(), (!works).then(Instant::now));
        if was.is_none() != works {
            tracing::info!(backend = %self.address, healthy = works, "backend health changed");
        }
    }

    async fn connect(&self, timeout: &AdaptiveTimeout) -> std::io::Result<TcpStream> {
        let connected = timeout.run(TcpStream::connect(self.address)).await;
        let stream = connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        let stream = stream.inspect_err(|_| self.mark(false))?;
        socket::notice_vanished_peer(&stream)?;
        Ok(stream)
    }
}

async fn relay(mut client: TcpStream, pool: &Pool) -> std::io::Result<()> {
    socket::notice_vanished_peer(&client)?;
    let mut flight = vec![0; COPY_BYTES];
    let read = tokio::time::timeout(FIRST_FLIGHT_TIMEOUT, client.read(&mut flight)).await??;
    flight.truncate(read);
    if read == 0 {
        return Ok(());
    }

    let (mut server, response) = establish(&flight, pool).await?;
    client.write_all(&response).await?;
    drop((flight, response));

    // Half closes are passed on: each direction is shut down when its source ends.
    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, COPY_BYTES, COPY_BYTES).await?;
    Ok(())
}

/// A backend that has received the client's first flight, with its first response (empty if that was not awaited).
async fn establish(flight: &[u8], pool: &Pool) -> std::io::Result<(TcpStream, Vec<u8>)> {
    let mut failure = std::io::Error::from(std::io::ErrorKind::NotConnected);
    for round in 0..ROUNDS_MAX {
        if round > 0 {
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        for backend in pool.order() {
            match attempt(flight, backend, pool).await {
                Ok(established) => {
                    backend.mark(true);
                    return Ok(established);
                }
                Err(error) => failure = error,
            }
        }
    }
    Err(failure)
}

async fn attempt(flight: &[u8], backend: &Backend, pool: &Pool) -> std::io::Result<(TcpStream, Vec<u8>)> {
    let mut server = backend.connect(&pool.connect_timeout).await?;
    let mut response = Vec::new();
    let exchange = async {
        server.write_all(flight).await?;
        if flight.first() == Some(&TLS_HANDSHAKE) {
            response.reserve(COPY_BYTES);
            if server.read_buf(&mut response).await? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok::<(), std::io::Error>(())
    };

    let exchanged = pool.first_response_timeout.run(exchange).await;
    exchanged.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())).inspect_err(|_| backend.mark(false))?;
    Ok((server, response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_is_disconnected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();

        let error = relay(accepted, &Pool::new(Vec::new())).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    }
}
