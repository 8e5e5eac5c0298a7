//! A leader whose process has died is succeeded at once, not when its silence tells (ADR 0019).
//!
//! The kernel of a dead process ends its connections and refuses new ones. A follower therefore keeps a call to the leader open
//! on which nothing is said, and calls again when it ends; if it is refused, it counts the leader as gone, and as long as it
//! has heard nothing of it again, the leader's lease does not keep it from voting. The follower with the lowest id then asks
//! the others whether they would vote for it, as in a pre-vote, and stands for election only if a quorum would: that takes a
//! quorum that finds the leader gone, so that one whose connections are cut one way disturbs nobody.
//!
//! Safety does not hang on any of this: terms, logs and votes count as ever, and no read relies on a leader's lease
//! ([`Member::linearizable`]). Whatever goes wrong here, the election timeout remains.

use std::{collections::BTreeSet, time::Duration};

use futures::{future::join_all, stream};
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::{sleep, timeout};
use xebec_proto::{was_not_sent, xebec::peer::v1::ReadIndexRequest};

use crate::{
    cluster::quorum::is_quorum,
    failover::stall::StallMonitor,
    node::raft_node::RaftNode,
    transport::peers::Purpose,
    types::{LogId, MemberId, TypeConfig, Vote},
    wire::{self, frame},
};

/// Calls to a leader that hung up. The first may only find out that the old connection is broken.
const CALLS_MAX: usize = 3;
/// Time for the leader's answer, or for that of a voter.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);
/// Pause before the next call to a leader that is held open.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// Each next voter leaves so much time to the one before it: two that stand at once may both fail.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(80);
/// Rounds of asking for votes: the others notice a death a little earlier or later.
const ROUNDS_MAX: usize = 5;
/// Pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(10);

/// Where a member stands: its vote, and the end of its log.
type VoteState = (Vote, Option<LogId>);

/// Starts an election as soon as the leader's process is dead.
#[derive(Clone)]
pub(crate) struct FastFailover {
    pub node: RaftNode,
    pub stall: StallMonitor,
}

impl FastFailover {
    /// Sees to it that a dead leader has a successor.
    pub async fn replace_dead_leaders(self) {
        let mut leaders = self.node.leaders();
        loop {
            let other = (*leaders.borrow_and_update()).filter(|leader| *leader != self.node.id());
            let disconnected = async {
                match other {
                    Some(leader) => self.wait_for_disconnect(leader).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = leaders.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                () = disconnected => {}
            }
            if let Some(leader) = self.detect_dead_leader().await {
                tracing::info!(leader = format!("{leader:x}"), "leader refuses connections; starting fast failover");
                self.campaign_after(leader).await;
            }
            // Whoever lives and hangs up all the same is not called without a pause.
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Returns when a call to the leader ends: a replication stream without entries, the other way round.
    async fn wait_for_disconnect(&self, leader: MemberId) {
        let Some(node) = self.node.node_of(leader) else { return };
        let Ok(mut client) = self.node.peers().raft(leader, &node, Purpose::Heartbeat) else { return };
        if let Ok(answer) = client.append(stream::pending()).await {
            let mut answers = answer.into_inner();
            while let Ok(Some(_)) = answers.message().await {}
        }
    }

    /// The leader, if it refuses connections.
    async fn detect_dead_leader(&self) -> Option<MemberId> {
        let leader = (*self.node.leaders().borrow()).filter(|leader| *leader != self.node.id())?;
        for _ in 0..CALLS_MAX {
            match timeout(ANSWER_TIMEOUT, self.node.ask(leader, ReadIndexRequest::default())).await {
                Ok(Err(status)) if was_not_sent(&status) => {
                    return self.node.leader_contact().count_as_gone(leader).then_some(leader);
                }
                Ok(Err(_)) => {}
                Ok(Ok(_)) | Err(_) => return None,
            }
        }
        None
    }

    /// Stands for election in this member's turn, if nobody has before and a quorum would vote for it.
    async fn campaign_after(&self, leader: MemberId) {
        let configs = self.node.voter_sets();
        let others: BTreeSet<MemberId> = configs.iter().flatten().copied().filter(|voter| *voter != leader).collect();
        let Some(turn) = others.iter().position(|voter| *voter == self.node.id()) else { return };
        sleep(CAMPAIGN_STAGGER * u32::try_from(turn).unwrap_or(u32::MAX)).await;
        for _ in 0..ROUNDS_MAX {
            let Some((vote, last)) = self.vote_state_if_leader_dead().await else { return };
            if self.stall.is_unfit_to_lead() {
                return;
            }
            let request = VoteRequest::new(Vote::new(vote.leader_id.term + 1, self.node.id()), last);
            let votes = self.promised_votes(&others, &request).await;
            if is_quorum(&configs, &votes) {
                if let Err(error) = self.node.raft().trigger().elect(false).await {
                    tracing::warn!(%error, "Raft has stopped");
                }
                return;
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Where this member stands, if its leader is gone and it has voted for nobody since.
    pub async fn vote_state_if_leader_dead(&self) -> Option<VoteState> {
        let gone = self.node.leader_contact().gone()?;
        let state = self.node.raft().with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
        state.await.ok().filter(|(vote, _)| vote.committed && vote.leader_id.voted_for == gone)
    }

    /// Who would vote for this member, itself included.
    async fn promised_votes(
        &self,
        voters: &BTreeSet<MemberId>,
        request: &VoteRequest<TypeConfig>,
    ) -> BTreeSet<MemberId> {
        let ask = |voter: MemberId| async move {
            if voter == self.node.id() {
                return Some(voter);
            }
            let mut client = self.node.peers().raft(voter, &self.node.node_of(voter)?, Purpose::Heartbeat).ok()?;
            let answer = timeout(ANSWER_TIMEOUT, client.pre_vote(frame(request).ok()?)).await.ok()?.ok()?;
            let answer: VoteResponse<TypeConfig> = wire::decode(&answer.into_inner().body).ok()?;
            answer.vote_granted.then_some(voter)
        };
        join_all(voters.iter().copied().map(ask)).await.into_iter().flatten().collect()
    }

    /// The answer to a pre-vote while this member finds its leader gone; `None`: openraft decides, by the leader's lease.
    pub async fn pre_vote_for_successor(&self, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let state = self.vote_state_if_leader_dead().await?;
        let granted = would_grant(&state, request);
        Some(VoteResponse::new(state.0, state.1, granted))
    }
}

/// Raft's rule for votes, leases aside.
fn would_grant((vote, last): &VoteState, request: &VoteRequest<TypeConfig>) -> bool {
    request.last_log_id >= *last && request.vote.leader_id.term > vote.leader_id.term
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;
    use xebec_store_core::LogPosition;

    fn at(term: u64, index: u64) -> Option<LogId> {
        Some(log_id(&LogPosition { term, node: 0, index }))
    }

    #[test]
    fn a_successor_has_the_longer_log_and_a_term_of_its_own() {
        let voter = (Vote::new_committed(3, 1), at(3, 10));
        for (term, last, expected) in
            [(4, at(3, 10), true), (4, at(3, 11), true), (4, at(2, 99), false), (4, None, false), (3, at(3, 10), false)]
        {
            let request = VoteRequest::new(Vote::new(term, 2), last);
            assert_eq!(would_grant(&voter, &request), expected, "{request}");
        }
    }
}
