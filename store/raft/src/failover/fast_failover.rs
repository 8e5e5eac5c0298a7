//! Fast failover: notices a leader whose process died, without waiting for the election timeout (ADR 0019).
//!
//! The kernel of a dead process closes its connections and refuses new ones. A follower therefore keeps an idle stream
//! open to the leader and reconnects when it closes. If that is refused, it considers the leader dead until it hears from it
//! again: it [campaigns](super::campaign) and grants votes at once.
//!
//! Safety does not depend on this: terms, logs and votes apply as usual, and no read relies on a leader lease. If it
//! fails, the election timeout still applies.

use std::time::Duration;

use futures::stream;
use tokio::time::{sleep, timeout};
use xebec_proto::{was_not_sent, xebec::peer::v1::TermRequest};

use crate::{node::raft_node::RaftNode, transport::peers::Purpose, types::MemberId};

/// Reconnect attempts after the leader's stream closed. The first may only discover that the old connection is broken.
const CALLS_MAX: usize = 3;
/// Pause before reopening the idle stream.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// Monitors the leader's process until the member stops.
pub(crate) async fn detect_dead_leaders(node: RaftNode) {
    let mut leaders = node.leaders();
    loop {
        let other = (*leaders.borrow_and_update()).filter(|leader| *leader != node.id());
        let monitor = async {
            match other {
                Some(leader) => monitor(&node, leader).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            changed = leaders.changed() => if changed.is_err() {
                return;
            },
            () = monitor => {}
        }
    }
}

async fn monitor(node: &RaftNode, leader: MemberId) {
    wait_for_disconnect(node, leader).await;
    let is_known = node.leader_contact().gone().is_some();
    if refuses_connections(node, leader).await && node.leader_contact().count_as_gone(leader) && !is_known {
        tracing::info!(leader = format!("{leader:x}"), "leader refuses connections; starting fast failover");
    }

    // Avoid a busy loop against a live leader that closes the stream.
    sleep(RECONNECT_PAUSE).await;
}

/// Opens an empty replication stream to the leader, and returns when it closes.
async fn wait_for_disconnect(node: &RaftNode, leader: MemberId) {
    let Some(address) = node.node_of(leader) else { return };
    let Ok(mut client) = node.peers().raft(leader, &address, Purpose::Heartbeat) else { return };
    if let Ok(answer) = client.append(stream::pending()).await {
        let mut answers = answer.into_inner();
        while let Ok(Some(_)) = answers.message().await {}
    }
}

async fn refuses_connections(node: &RaftNode, leader: MemberId) -> bool {
    for _ in 0..CALLS_MAX {
        match timeout(node.election_timeout(), node.ask(leader, TermRequest {})).await {
            Ok(Err(status)) if was_not_sent(&status) => return true,
            Ok(Err(_)) => {}
            Ok(Ok(_)) | Err(_) => return false,
        }
    }
    false
}
