//! Failure detector: notices that the API server holding the leader's lease has exited, before that lease expires (ADR 0019).

use super::campaign::LEASE_SECONDS;
use super::fence::Holder;
use crate::store::Store;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::Instant;
use xebec_apiserver_core::failure_detector::{FailureDetector, ProbeResult, Step};

/// Time that the probed server may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two attempts to revoke, while the store has no leader.
const REVOKE_PAUSE: Duration = Duration::from_millis(20);

/// Waits until the API server that holds this lease has exited, then revokes the lease. Lease IDs are not reused, so a false
/// positive costs that leader its leadership and nothing else.
pub(super) async fn revoke_when_server_exits(store: Arc<Store>, holder: Holder) {
    wait_for_exit(holder.server).await;
    tracing::info!(server = %holder.server, lease = format!("{:x}", holder.lease), "the leader's API server has exited; revoking its lease");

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
