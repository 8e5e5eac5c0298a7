//! Serves HTTP/1.1 and HTTP/2 on a port, with or without TLS.

use std::{
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{either::Either, sync::CancellationToken, task::TaskTracker};
use xebec_h2_authority::Rewriting;
use xebec_pki::Identity;
use xebec_store_write_coalescing::CoalescingStream;

use crate::{
    auth::CommonName,
    endpoint::{Listener, Port, Security, Wire},
    fast_path::ConnectionService,
    flags::{CONCURRENT_STREAMS_DEFAULT, ConnectionFlags},
    peer_san::{self, SanMismatch},
};

/// File descriptors not available for connections: RocksDB's open SST files (`store/disk/src/options.rs`), plus etcd's
/// reserve (`server/embed/etcd.go`, `reservedInternalFDNum`).
const FILES_RESERVED: u64 = 1_024 + 150;
/// Minimum interval between log lines about a full port.
const FULL_REMINDER: Duration = Duration::from_secs(60);
/// HTTP/2 windows, in bytes.
const WINDOW_BYTES: u32 = 1 << 20;
/// Bytes of one system call. TLS alone would read a log entry or a batch 4 KiB at a time.
const READ_BYTES: usize = 32 * 1024;
/// Bounds of [`ConnectionLimits::resets_max`], in streams of one connection.
const RESETS_MAX_LOWEST: usize = 1_024;
const RESETS_MAX_HIGHEST: usize = 10_000;
/// Timeout of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Grace period for in-flight requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failed accept, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Limits and keep-alive of one connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLimits {
    streams_max: u32,
    /// Idle time after which a connection is pinged; `None` disables pings.
    probe_after: Option<Duration>,
    probe_timeout: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        let streams_max = CONCURRENT_STREAMS_DEFAULT;
        let wait = Duration::from_secs(10);
        Self { streams_max, probe_after: Some(wait), probe_timeout: wait }
    }
}

impl ConnectionLimits {
    /// The limits from the flags.
    pub fn of(flags: &ConnectionFlags) -> Self {
        let interval = flags.grpc_keepalive_interval;
        Self {
            streams_max: flags.max_concurrent_streams,
            probe_after: (interval > Duration::ZERO).then_some(interval),
            probe_timeout: flags.grpc_keepalive_timeout,
        }
    }

    /// Stream resets tolerated before the connection, with all its watches, is closed. Applies to streams cancelled
    /// before they are accepted (h2's default of 20 is quickly reached on a busy server), and to streams reset for
    /// errors over the connection's lifetime (hyper's default is 1,024). grpc-go limits neither, but each reset takes
    /// memory, so a limit is needed (CVE-2023-44487, RUSTSEC-2024-0003).
    fn resets_max(&self) -> usize {
        (self.streams_max as usize).clamp(RESETS_MAX_LOWEST, RESETS_MAX_HIGHEST)
    }
}

/// Raises the soft limit on open files to the hard limit, as Go programs such as etcd do (`syscall/rlimit.go`).
pub(crate) fn raise_files_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| match soft < hard {
        true => setrlimit(Resource::RLIMIT_NOFILE, hard, hard),
        false => Ok(()),
    });
    if let Err(error) = raised {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}

/// Maximum connections per port for this open file limit. Further ones wait in the kernel's backlog. As in etcd, each
/// port is counted separately (`server/embed/etcd.go`, `configureClientListeners`).
fn connections_max(files: u64) -> usize {
    // With a low limit, half goes to connections: such a small store has few SST files.
    let connections = files.saturating_sub(FILES_RESERVED).max(files / 2);
    usize::try_from(connections).unwrap_or(usize::MAX).clamp(1, Semaphore::MAX_PERMITS)
}

/// The services of a port, for plain and for TLS connections.
#[derive(Clone)]
pub(crate) struct Service {
    /// `client` or `peer`, for the log.
    pub kind: &'static str,
    pub plain: ConnectionService,
    pub encrypted: ConnectionService,
    pub limits: ConnectionLimits,
    /// Whether the remote address must match the client certificate's SANs.
    pub checks_origin: bool,
}

/// Number of times that a port reached its connection limit.
static PORTS_FULL: AtomicU64 = AtomicU64::new(0);

/// Number of times that a port reached its connection limit since the process started.
pub(crate) fn ports_full() -> u64 {
    PORTS_FULL.load(Ordering::Relaxed)
}

/// The connection limit of a port.
struct Slots {
    kind: &'static str,
    max: usize,
    free: Arc<Semaphore>,
    /// When reaching the limit was last logged.
    reminded: Option<Instant>,
}

impl Slots {
    fn new(kind: &'static str, max: usize) -> Self {
        Self { kind, max, free: Arc::new(Semaphore::new(max)), reminded: None }
    }

    /// Waits for a free connection slot.
    async fn take(&mut self) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = self.free.clone().try_acquire_owned() {
            return Some(slot);
        }
        PORTS_FULL.fetch_add(1, Ordering::Relaxed);
        loop {
            if self.reminded.is_none_or(|at| at.elapsed() >= FULL_REMINDER) {
                let endpoint = self.kind;
                let connections = self.max;
                tracing::warn!(endpoint, connections, "connection limit reached; new connections are waiting");
                self.reminded = Some(Instant::now());
            }
            if let Ok(slot) = timeout(FULL_REMINDER, self.free.clone().acquire_owned()).await {
                return slot.ok();
            }
        }
    }
}

/// Serves a port until `stop`, then gives each connection [`DRAIN_TIMEOUT`] to finish.
pub(crate) async fn serve(port: Port, service: Service, stop: CancellationToken) {
    let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(RLIM_INFINITY, |(soft, _)| soft);
    let mut slots = Slots::new(service.kind, connections_max(files));
    let connections = TaskTracker::new();

    loop {
        let accepted = tokio::select! {
            accepted = accept(&port.listener, &mut slots) => accepted,
            () = stop.cancelled() => break,
        };
        let Some((wire, from, slot)) = accepted else {
            continue;
        };

        let security = port.security.clone();
        let service = service.clone();
        let stop = stop.clone();
        connections.spawn(async move {
            handle(wire, &from, security, service, stop).await;
            drop(slot);
        });
    }

    drop(port);
    connections.close();
    if timeout(DRAIN_TIMEOUT * 2, connections.wait()).await.is_err() {
        tracing::debug!(connections = connections.len(), "closing connections that did not drain in time");
    }
}

async fn accept(listener: &Listener, slots: &mut Slots) -> Option<(Wire, String, OwnedSemaphorePermit)> {
    let slot = slots.take().await?;
    match listener.accept().await {
        Ok((wire, from)) => Some((wire, from, slot)),
        Err(error) => {
            tracing::warn!(%error, "failed to accept a connection");
            tokio::time::sleep(ACCEPT_PAUSE).await;
            None
        }
    }
}

async fn handle(wire: Wire, from: &str, security: Security, service: Service, stop: CancellationToken) {
    if let Either::Left(stream) = &wire
        && let Err(error) = stream.set_nodelay(true)
    {
        tracing::debug!(%error, "connection closed before the first byte");
        return;
    }

    let tls = match security {
        Security::Plain => None,
        Security::Tls(tls) => Some(tls),
        Security::Either(tls) => match timeout(HANDSHAKE_TIMEOUT, begins_tls(&wire)).await {
            Ok(Ok(begins)) => begins.then_some(tls),
            Ok(Err(error)) => return tracing::debug!(%error, "connection closed before the first byte"),
            Err(_) => return tracing::debug!(from, "connection sent no data in time"),
        },
    };

    let Some(tls) = tls else {
        return speak(wire, service.plain, service.limits, stop).await;
    };

    match timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(BufReader::with_capacity(READ_BYTES, wire))).await {
        Ok(Ok(stream)) => {
            if service.checks_origin
                && let Err(error) = check_origin(&stream).await
            {
                return tracing::warn!(remote_addr = from, %error, "rejected connection on {} endpoint", service.kind);
            }
            let connection_service = service.encrypted.for_client(common_name(&stream));
            speak(stream, connection_service, service.limits, stop).await;
        }
        // Load balancers probe the port by connecting and closing.
        Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
            tracing::debug!(from, %error, "TLS handshake failed")
        }
        // etcd's log text (`client/pkg/transport/listener_tls.go`), which operators search for after renewing
        // certificates.
        Ok(Err(error)) => {
            tracing::warn!(remote_addr = from, %error, "rejected connection on {} endpoint", service.kind);
        }
        Err(_) => tracing::debug!(from, "TLS handshake timed out"),
    }
}

/// Peeks whether the first byte starts a TLS handshake (RFC 8446, 5.1).
async fn begins_tls(wire: &Wire) -> io::Result<bool> {
    const HANDSHAKE: u8 = 22;
    let Either::Left(stream) = wire else {
        return Ok(false);
    };
    let mut first = [0];
    Ok(stream.peek(&mut first).await? == 1 && first[0] == HANDSHAKE)
}

/// Checks the client certificate's SANs, if there is one, against the remote address. A Unix socket counts as loopback.
async fn check_origin(stream: &TlsStream<BufReader<Wire>>) -> Result<(), SanMismatch> {
    let (wire, session) = stream.get_ref();
    let (Either::Left(wire), Some([certificate, ..])) = (wire.get_ref(), session.peer_certificates()) else {
        return Ok(());
    };
    let address = wire.peer_addr()?.ip();
    peer_san::check(certificate, address).await
}

/// The common name of the verified client certificate, if there is one.
fn common_name(stream: &TlsStream<BufReader<Wire>>) -> Option<CommonName> {
    let certificate = stream.get_ref().1.peer_certificates()?.first()?;
    match Identity::from_der(certificate) {
        Ok(identity) => Some(CommonName(identity.common_name.into())),
        Err(error) => {
            tracing::debug!(%error, "failed to read the client certificate's common name");
            None
        }
    }
}

async fn speak<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    connection_service: ConnectionService,
    limits: ConnectionLimits,
    stop: CancellationToken,
) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        // grpc-go sends no Date header either, and it costs both ends on every call.
        .auto_date_header(false)
        .max_concurrent_streams(limits.streams_max)
        .max_pending_accept_reset_streams(limits.resets_max())
        .max_local_error_reset_streams(limits.resets_max())
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES * 4)
        .keep_alive_interval(limits.probe_after)
        .keep_alive_timeout(limits.probe_timeout);
    builder.http1().timer(TokioTimer::new());

    let stream = Rewriting::new(CoalescingStream::new(stream));
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), connection_service);
    let mut connection = std::pin::pin!(connection);

    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            match timeout(DRAIN_TIMEOUT, connection).await {
                Ok(result) => result,
                Err(_) => return,
            }
        }
    };

    if let Err(error) = result {
        tracing::debug!(error, "connection closed");
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;
    use xebec_h2_authority::frames::{END_HEADERS, GOAWAY, HEADERS, PING, REQUEST, RST_STREAM, connection, frame};

    #[tokio::test]
    async fn a_client_that_cancels_many_calls_at_once_keeps_its_connection() {
        const CANCEL: u32 = 8;

        let mut sent = connection(&[]);
        for stream in (1..1_000).step_by(2) {
            sent.extend(frame(HEADERS, END_HEADERS, stream, &REQUEST));
            sent.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
        }
        sent.extend(frame(PING, 0, 0, b"go on?.."));

        // All frames are already buffered when the server first reads.
        let (mut client, server) = duplex(sent.len());
        client.write_all(&sent).await.unwrap();
        let connection_service = ConnectionService::from(axum::Router::<()>::new());
        tokio::spawn(speak(server, connection_service, ConnectionLimits::default(), CancellationToken::new()));

        loop {
            let mut head = [0; 9];
            client.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            client.read_exact(&mut payload).await.unwrap();

            assert_ne!(head[3], GOAWAY, "{}", String::from_utf8_lossy(&payload));
            if head[3] == PING && payload == b"go on?.." {
                break;
            }
        }
    }

    #[test]
    fn the_connection_limit_follows_the_open_file_limit() {
        assert_eq!(connections_max(1_048_576), 1_047_402);
        assert_eq!(connections_max(1_024), 512);
        assert_eq!(connections_max(u64::MAX), Semaphore::MAX_PERMITS);
    }

    #[tokio::test]
    async fn a_full_port_is_counted_and_accepts_again_when_a_connection_closes() {
        let mut slots = Slots::new("test", 1);
        let first = slots.take().await.unwrap();
        let full = ports_full();
        let mut next = Box::pin(slots.take());
        assert!(next.as_mut().now_or_never().is_none());
        assert!(ports_full() > full);
        drop(first);
        assert!(next.await.is_some());
        assert!(slots.reminded.is_some());
    }
}
