//! A follower compares its leader with the members that could replace it (ADR 0190).
//!
//! Heartbeats prove only that small packets from the leader arrive, and they do not show whose fault it is when they are late.
//! So a follower that has a reason probes the other voters, in rounds. A healthy cluster sends no probes.
//!
//! - While the leader announces an extended timeout, the probes measure a quorum without it. If that is quick, the delays are
//!   the leader's own, and the [timer](crate::timing) waits for it only briefly.
//! - While the leader is [in doubt](crate::node::leader_contact::LeaderContact::doubts_leader), it is probed too, and all probes
//!   are as large as a packet can be. If a quorum responds and the leader does not, this member is without a leader, although
//!   heartbeats arrive: it [campaigns](super::campaign) and grants votes. The leader is replaced once a majority agrees.
//!
//! If all members are equally slow or equally broken, no quorum is better than the leader, and nothing moves. Probes have their
//! own connection and wait for no disk, so the leader's load is not taken for a fault either.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use xebec_failpoints::AvailabilityBug;
use xebec_proto::xebec::heartbeat::v1::{Probe, probes_client::ProbesClient};

use crate::{
    cluster::quorum::is_quorum,
    node::{leader_contact::Reach, raft_node::RaftNode},
    transport::peers::Purpose,
    types::{MemberId, Vote},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two rounds, and before a probe of the leader is sent again.
const PAUSE: Duration = Duration::from_millis(500);
/// It fills a jumbo frame.
static PADDING: [u8; 9_000] = [0; 9_000];
/// The leader may take this many times as long as a quorum without it, beyond its own delays: its connection may be new.
const LEADER_ROUND_TRIPS: u32 = 4;

/// Probes whenever there is a reason, until the member stops.
pub(crate) async fn compare_leaders(node: RaftNode) {
    if AvailabilityBug::LeaderCommitsNothing.is_enabled() {
        return;
    }

    let mut leaders = node.leaders();
    loop {
        node.timer().grid.tick(POLL_INTERVAL).await;
        let Some(vote) = node.leader_contact().last_leader() else { continue };
        let is_doubted = node.leader_contact().doubts_leader();
        if node.leads_in_term().is_some() || !(is_doubted || node.timer().is_extended_by_leader()) {
            continue;
        }

        let leader = vote.leader_id.voted_for;
        tokio::select! {
            biased;
            _ = leaders.wait_for(|now| now.is_some_and(|now| now != leader)) => {}
            () = round(&node, vote, is_doubted) => {}
        }
        sleep(PAUSE).await;
    }
}

async fn round(node: &RaftNode, vote: Vote, is_doubted: bool) {
    let leader = vote.leader_id.voted_for;
    if !is_doubted {
        measure_others(node, leader, &[]).await;
        return;
    }

    let reach = tokio::select! {
        biased;
        () = wait_for_response(node, leader) => Reach::Responds,
        reach = wait_until_overdue(node, leader) => reach,
    };
    // A leader that sends no heartbeats either is logged as lost, and is no sign of a wrong MTU.
    let is_news = node.leader_contact().set_reach(vote, reach);
    if !is_news || *node.leaders().borrow() != Some(leader) {
        return;
    }

    let leader = format!("{leader:x}");
    match reach {
        Reach::Responds => tracing::info!(leader, "leader responds to probes again"),
        Reach::Silent => {
            tracing::warn!(leader, "neither the leader nor a quorum responds to probes; check the network and its MTU")
        }
        Reach::Replaceable => {
            tracing::warn!(leader, "leader does not respond to probes, but a quorum does; check its network and MTU")
        }
    }
}

async fn wait_for_response(node: &RaftNode, leader: MemberId) {
    while !probe(node, leader, &PADDING).await {
        sleep(PAUSE).await;
    }
}

/// Waits for as long as a leader may take that is no worse than the others, and returns what its silence then means.
async fn wait_until_overdue(node: &RaftNode, leader: MemberId) -> Reach {
    let timer = node.timer();
    let begun = timer.now();

    match measure_others(node, leader, &PADDING).await {
        Some(took) => {
            let allowed = timer.timeout().max(timer.leader_delay_max() + took * LEADER_ROUND_TRIPS);
            timer.sleep_until(begun + allowed).await;
            Reach::Replaceable
        }
        None => {
            timer.sleep_until(begun + timer.ceiling()).await;
            Reach::Silent
        }
    }
}

/// How long a quorum without the leader takes to respond; `None` if there is none. The timer is told too.
async fn measure_others(node: &RaftNode, leader: MemberId, padding: &'static [u8]) -> Option<Duration> {
    let voters = node.voter_sets();
    let others: BTreeSet<_> = voters.iter().flatten().copied().filter(|id| ![leader, node.id()].contains(id)).collect();
    let mut responses: FuturesUnordered<_> =
        others.into_iter().map(|id| async move { probe(node, id, padding).await.then_some(id) }).collect();

    let begun = Instant::now();
    let quorum = async {
        let mut responded = BTreeSet::from([node.id()]);
        while !is_quorum(&voters, &responded) {
            responded.extend(responses.next().await?);
        }
        Some(begun.elapsed())
    };

    let took = timeout(node.timer().ceiling(), quorum).await.ok().flatten();
    node.timer().record_quorum_without_leader(took);
    took
}

/// Whether the member responds. A member of release 0.4 does so with an error.
async fn probe(node: &RaftNode, to: MemberId, padding: &'static [u8]) -> bool {
    let Some(address) = node.node_of(to) else { return false };
    let Ok(channel) = node.peers().channel(to, &address, Purpose::Probe) else { return false };

    match ProbesClient::new(channel).echo(Probe { padding: Bytes::from_static(padding) }).await {
        Ok(_) => true,
        Err(status) => status.code() == Code::Unimplemented,
    }
}
