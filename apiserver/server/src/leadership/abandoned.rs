//! Candidates that are left in the store: by an earlier process at this API server's address, or by a campaign without a quorum.
//!
//! After all masters were killed, no probe saw a refused connection, and every election begins with dead candidates. The
//! [failure detector](super::failure_detector) would wait for the silence of each in turn. The process that now has their API
//! server's address knows at once that they are dead.

use super::fence::{Holder, PREFIX};
use crate::store::{Store, StoreError, prefix_end};
use futures::future::try_join_all;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Attempts at a revocation: at least ten minutes of them. After that it is left to the failure detector.
const ATTEMPTS_MAX: u32 = 1_200;
/// Candidates of all elections that are read. Further ones are left to the failure detector.
const CANDIDATES_MAX: i64 = 1000;

/// Shared by all campaigns of one process.
#[derive(Default)]
pub struct AbandonedCandidates {
    revoked: OnceCell<()>,
}

impl AbandonedCandidates {
    /// Revokes their leases as soon as the store answers, also if no candidate connects to this server.
    pub async fn revoke_at_start(&self, store: &Store, own: SocketAddr, stop: &CancellationToken) {
        retry_revocation(|| self.revoke(store, own), stop).await;
    }

    /// Revokes their leases, once. No campaign may enter an election before this has succeeded: its key would name `own` too.
    pub(super) async fn revoke(&self, store: &Store, own: SocketAddr) -> Result<(), StoreError> {
        self.revoked.get_or_try_init(|| revoke_held_at(store, own)).await.copied()
    }
}

/// Repeats `revoke` until it succeeds: no lease expires without a quorum, and each new leader of the store renews them all.
pub(super) async fn retry_revocation<Attempt>(revoke: impl Fn() -> Attempt, stop: &CancellationToken)
where
    Attempt: Future<Output = Result<(), StoreError>>,
{
    for _ in 0..ATTEMPTS_MAX {
        let Err(error) = revoke().await else { return };
        tracing::debug!(%error, "failed to revoke an election lease");

        if stop.run_until_cancelled(tokio::time::sleep(RETRY_PAUSE)).await.is_none() {
            return;
        }
    }
}

async fn revoke_held_at(store: &Store, server: SocketAddr) -> Result<(), StoreError> {
    let page = store.list(PREFIX.as_bytes(), &prefix_end(PREFIX.as_bytes()), CANDIDATES_MAX, 0).await?;
    let abandoned: Vec<_> = page.kvs.iter().filter_map(Holder::of).filter(|holder| holder.server == server).collect();
    if abandoned.is_empty() {
        return Ok(());
    }

    tracing::info!(%server, leases = abandoned.len(), "revoking the election leases of this API server's previous process");
    try_join_all(abandoned.into_iter().map(|holder| store.lease_revoke(holder.lease))).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    async fn attempts(failures: u32, stop: &CancellationToken) -> u32 {
        let attempts = Cell::new(0);
        let revoke = || async {
            attempts.set(attempts.get() + 1);
            if attempts.get() > failures { Ok(()) } else { Err(StoreError::Unavailable("no leader".into())) }
        };

        retry_revocation(revoke, stop).await;
        attempts.get()
    }

    #[tokio::test(start_paused = true)]
    async fn a_revocation_outlasts_a_loss_of_quorum_but_not_the_server() {
        let stop = CancellationToken::new();
        assert_eq!(attempts(100, &stop).await, 101);
        assert_eq!(attempts(u32::MAX, &stop).await, ATTEMPTS_MAX);

        stop.cancel();
        assert_eq!(attempts(100, &stop).await, 1);
    }
}
