//! Failure detector: a waiting candidate ends the leadership of a leader that has failed, long before its lease expires.
//!
//! There are four kinds of evidence. A refused connection proves that the leader's API server has exited (ADR 0019). Its lease may
//! [not be renewed](super::silence) for too long. The leader's host may [lose packets](super::packet_loss) where others do not. And
//! the leader may say that it is [starved of CPU](super::starvation), while this host is not.

use super::campaign::{Candidacy, LEASE_SECONDS};
use super::fence::Holder;
use super::silence::wait_for_silence;
use super::starvation::Starvation;
use crate::store::Store;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use xebec_apiserver_core::failure_detector::{FailureDetector, ProbeResult, Step};

/// Time that the probed server may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two attempts to revoke, while the store has no leader.
const REVOKE_PAUSE: Duration = Duration::from_millis(20);

/// Waits until the leader that holds this lease has failed, then revokes the lease. Lease IDs are not reused, so a false positive
/// costs that leader its leadership and nothing else. `writes` changes whenever the leader writes its key again.
pub(super) async fn revoke_when_failed(
    store: Arc<Store>,
    holder: Holder,
    candidacy: Candidacy,
    writes: watch::Receiver<i64>,
) {
    let own = candidacy.server;
    let is_remote = holder.server.ip() != own.ip();
    let reason = tokio::select! {
        () = wait_for_exit(holder.server), if holder.server != own => "its API server has exited",
        () = wait_for_silence(&store.timeouts, || store.lease_age(holder.lease)) => "its lease is not renewed",
        () = candidacy.packet_loss.wait(&store, holder.server, own.ip()), if is_remote => "its host loses packets",
        () = wait_for_starvation(&candidacy.starvation, writes), if holder.server != own => "its host is starved of CPU",
    };
    tracing::info!(server = %holder.server, lease = format!("{:x}", holder.lease), reason, "the leader has failed; revoking its lease");

    // After that the lease has expired anyway.
    let until = Instant::now() + Duration::from_secs(LEASE_SECONDS.unsigned_abs());
    while let Err(error) = store.lease_revoke(holder.lease).await {
        tracing::debug!(%error, "failed to revoke an exited API server's lease; retrying");
        if Instant::now() >= until {
            return;
        }
        tokio::time::sleep(REVOKE_PAUSE).await;
    }
}

async fn wait_for_starvation(own: &Starvation, mut writes: watch::Receiver<i64>) {
    while writes.changed().await.is_ok() {
        if own.can_take_over().await {
            return;
        }
    }
    std::future::pending().await
}

async fn wait_for_exit(server: SocketAddr) {
    let mut failure_detector = FailureDetector::default();
    while let Step::Connect { after } = failure_detector.step(probe(server).await) {
        tokio::time::sleep(after).await;
    }
}

/// Holds an idle connection until it closes. A live server closes it after its handshake timeout; the next probe then connects
/// again.
async fn probe(server: SocketAddr) -> ProbeResult {
    let mut stream = match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return ProbeResult::Refused,
        Ok(Err(_)) | Err(_) => return ProbeResult::Unreachable,
    };

    let accepted = Instant::now();
    let mut buffer = [0; 64];
    // Any data means that the server is alive; an error counts as a close.
    while stream.read(&mut buffer).await.is_ok_and(|bytes| bytes > 0) {}
    ProbeResult::Ended { after: accepted.elapsed() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_server_is_dead_when_it_hangs_up_and_refuses() {
        let listener = TcpListener::bind(("127.0.0.1", xebec_machine::free_ports(1)[0])).await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let mut death = tokio::spawn(wait_for_exit(address));
        // A server that closes idle connections is alive.
        for _ in 0..2 {
            drop(listener.accept().await.expect("a connection"));
        }
        let held = listener.accept().await.expect("it comes back");
        assert!(tokio::time::timeout(Duration::from_millis(20), &mut death).await.is_err());
        drop((listener, held));
        tokio::time::timeout(Duration::from_secs(10), death).await.expect("in time").expect("it is noticed");
    }
}
