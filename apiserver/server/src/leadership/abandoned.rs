//! The candidates that an earlier process at this API server's address left in the store.
//!
//! After all masters were killed, nobody saw a refused connection, and every election begins with dead candidates. The
//! [failure detector](super::failure_detector) would wait for the silence of each in turn. The process that now has their API
//! server's address knows at once that they are dead.

use super::fence::{Holder, PREFIX};
use crate::store::{Store, StoreError, prefix_end};
use futures::future::try_join_all;
use std::net::SocketAddr;
use tokio::sync::OnceCell;

/// Candidates of all elections that are read. Further ones are left to the failure detector.
const CANDIDATES_MAX: i64 = 1000;

/// Shared by all campaigns of one process.
#[derive(Default)]
pub struct AbandonedCandidates {
    revoked: OnceCell<()>,
}

impl AbandonedCandidates {
    /// Revokes their leases, once. No campaign may enter an election before this has succeeded: its key would name `own` too.
    pub(super) async fn revoke(&self, store: &Store, own: SocketAddr) -> Result<(), StoreError> {
        self.revoked.get_or_try_init(|| revoke_held_at(store, own)).await.copied()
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
