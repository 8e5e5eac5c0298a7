//! The loop that publishes the leader that this member can reach, and drives the election timer.

use std::{collections::BTreeSet, time::Duration};

use openraft::{async_runtime::watch::WatchReceiver, errors::Fatal, metrics::RaftServerMetrics};
use tokio::time::timeout_at;

use crate::{
    node::{leader_contact::SILENT_ELECTION_TIMEOUTS, raft_node::RaftNode},
    timing::RunningTime,
    types::{MemberId, TypeConfig},
};

/// Publishes the current leader, and stops the member when Raft fails.
pub(crate) async fn follow_leadership(node: RaftNode) {
    let all = node.raft().metrics();
    let mut server = node.raft().server_metrics();
    let mut was_extended = false;
    let mut is_over = false;
    let mut standstill = None;

    loop {
        let failed = all.borrow_watched().running_state.clone().err();
        // `Stopped` is an ordinary shutdown.
        if let Some(error) = &failed
            && !matches!(error, Fatal::Stopped)
        {
            tracing::error!(%error, "Raft has stopped");
        }
        if is_over || failed.is_some() {
            node.0.leaders.send_replace(None);
            node.stopped().cancel();
            return;
        }

        let next_tick = node.timer().tick();
        was_extended = log_extension(&node, was_extended);
        let leader = reachable_leader(&node, &server.borrow_watched());
        publish(&node, leader);
        standstill = measure_commit_wait(&node, standstill);
        // No client can renew a lease then.
        node.lessor().set_clock_stopped(node.leader_contact().lacks_quorum());

        // Silence causes no metrics change, so poll as well.
        is_over = matches!(timeout_at(next_tick, server.changed()).await, Ok(Err(_)));
    }
}

/// The leader, if this member can reach it. openraft's leader keeps its role when its followers are silent; here it reports no
/// leader after an election timeout, so that clients go elsewhere. A follower reports none after [`SILENT_ELECTION_TIMEOUTS`].
fn reachable_leader(node: &RaftNode, metrics: &RaftServerMetrics<TypeConfig>) -> Option<MemberId> {
    let contact = node.leader_contact();
    let leads = metrics.current_leader == Some(node.id());

    let time_left = if leads {
        node.timer().lead();
        contact.forget_doubts();
        let voters = metrics.membership_config.membership().get_joint_config();
        contact.set_quorum_sync(quorum_sync(node, voters));
        node.timer().time_left(contact.quorum_heard(node.id(), voters), 1)
    } else {
        node.timer().time_left(contact.leader_heard(), SILENT_ELECTION_TIMEOUTS)
    };

    contact.set_lacks_quorum(leads && time_left.is_zero());
    metrics.current_leader.filter(|_| !time_left.is_zero())
}

/// A leader's commit index while entries wait behind it.
#[derive(Clone, Copy)]
struct Standstill {
    committed: Option<u64>,
    since: RunningTime,
}

/// Records for how long this leader's commit index has stood still.
fn measure_commit_wait(node: &RaftNode, before: Option<Standstill>) -> Option<Standstill> {
    node.leads_in_term()?;
    let (committed, last) = {
        let metrics = node.raft().metrics();
        let metrics = metrics.borrow_watched();
        (metrics.local_committed.as_ref().map(|id| id.index), metrics.last_log_index)
    };

    let now = node.timer().now();
    let since = before.filter(|before| before.committed == committed).map_or(now, |before| before.since);
    node.leader_contact().set_commit_wait(now.saturating_sub(since));
    (last > committed).then_some(Standstill { committed, since })
}

/// The sync time of the slowest member of the quickest majority, as the leader knows it.
fn quorum_sync(node: &RaftNode, voters: &[BTreeSet<MemberId>]) -> Duration {
    let Some(voters) = voters.last() else { return Duration::ZERO };
    let followers = voters.iter().filter(|id| **id != node.id()).map(|id| node.traffic().with(*id));

    let mut syncs = vec![node.sync_time()];
    syncs.extend(followers.filter(|counts| counts.is_in_contact()).map(|counts| counts.sync_time()));
    syncs.sort_unstable();
    syncs[(voters.len() / 2).min(syncs.len() - 1)]
}

fn publish(node: &RaftNode, leader: Option<MemberId>) {
    node.0.leaders.send_if_modified(|current| {
        let changed = std::mem::replace(current, leader) != leader;
        if changed {
            node.leader_contact().note_leader(leader, node.id());
            let leader = leader.map_or_else(|| "none".to_owned(), |id| format!("{id:x}"));
            tracing::info!(member = format!("{:x}", node.id()), leader, "leader changed");
        }
        changed
    });
}

/// Logs when the timeout exceeds twice its floor, and when it is back there. Returns whether it counts as extended.
fn log_extension(node: &RaftNode, was_extended: bool) -> bool {
    let timeout = node.election_timeout();
    let floor = node.timer().floor();

    if !was_extended && timeout >= floor * 2 {
        tracing::warn!(?timeout, "heartbeats or timers keep being late; extended the election timeout");
        return true;
    }
    if was_extended && timeout == floor {
        tracing::info!(?timeout, "heartbeats and timers are on time again; restored the election timeout");
        return false;
    }
    was_extended
}
