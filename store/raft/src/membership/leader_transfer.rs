//! Leader transfer (etcd `MaintenanceServer.MoveLeader`, `EtcdServer.moveLeader`).

use crate::{
    error::RequestFailure,
    node::{
        raft_node::RaftNode,
        retry::{REQUEST_TIMEOUT, limited},
    },
    types::MemberId,
};

/// Starts a transfer to `target`, and waits until another member is the leader.
pub(crate) async fn transfer_leadership(node: &RaftNode, target: MemberId) -> Result<(), RequestFailure> {
    tracing::info!(target = format!("{target:x}"), "transferring leadership");
    node.raft().trigger().transfer_leader(target).await.map_err(|_| RequestFailure::Stopped)?;
    let own = node.id();
    let mut leaders = node.leaders();
    match limited(REQUEST_TIMEOUT, leaders.wait_for(|leader| leader.is_some_and(|leader| leader != own))).await? {
        Ok(_) => Ok(()),
        Err(_) => Err(RequestFailure::Stopped),
    }
}
