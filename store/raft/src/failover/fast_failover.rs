//! Fast failover: replaces a leader whose process died without waiting for the election timeout (ADR 0019).
//!
//! The kernel of a dead process closes its connections and refuses new ones. A follower therefore keeps an idle stream
//! open to the leader and reconnects when it closes. If that is refused, it considers the leader dead and ignores the
//! leader lease when voting, until it hears from the leader again. The follower with the lowest ID then runs a pre-vote
//! and campaigns only if a quorum would vote for it. That needs a quorum that considers the leader dead, so a follower
//! with a one-way partition disrupts nothing.
//!
//! Safety does not depend on this: terms, logs and votes apply as usual, and no read relies on a leader lease. If it
//! fails, the election timeout still applies.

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

/// Reconnect attempts after the leader's stream closed. The first may only discover that the old connection is broken.
const CALLS_MAX: usize = 3;
/// Timeout for a response from the leader or a voter.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);
/// Pause before reopening the idle stream.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// Delay between successive voters' campaigns, to avoid a split vote.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(80);
/// Maximum pre-vote rounds. The other voters notice the leader's death at slightly different times.
const ROUNDS_MAX: usize = 5;
/// Pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(10);

/// A member's vote and last log ID.
type VoteState = (Vote, Option<LogId>);

/// Starts an election as soon as the leader's process is dead.
#[derive(Clone)]
pub(crate) struct FastFailover {
    pub node: RaftNode,
    pub stall: StallMonitor,
}

impl FastFailover {
    /// Monitors the leader, and campaigns when it dies.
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
            // Avoid a busy loop against a live leader that closes the stream.
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Opens an empty replication stream to the leader, and returns when it closes.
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

    /// Campaigns after this member's stagger delay, if no other member has and a pre-vote succeeds.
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

    /// This member's vote state, if its leader is dead and it has not voted since.
    pub async fn vote_state_if_leader_dead(&self) -> Option<VoteState> {
        let gone = self.node.leader_contact().gone()?;
        let state = self.node.raft().with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
        state.await.ok().filter(|(vote, _)| vote.committed && vote.leader_id.voted_for == gone)
    }

    /// The voters that grant a pre-vote, including this member.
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

    /// The pre-vote response while the leader is known to be dead; `None` leaves the decision to openraft and its
    /// leader lease.
    pub async fn pre_vote_for_successor(&self, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let state = self.vote_state_if_leader_dead().await?;
        let granted = would_grant(&state, request);
        Some(VoteResponse::new(state.0, state.1, granted))
    }
}

/// Raft's voting rule, ignoring the leader lease.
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
    fn a_candidate_needs_an_up_to_date_log_and_a_newer_term() {
        let voter = (Vote::new_committed(3, 1), at(3, 10));
        for (term, last, expected) in
            [(4, at(3, 10), true), (4, at(3, 11), true), (4, at(2, 99), false), (4, None, false), (3, at(3, 10), false)]
        {
            let request = VoteRequest::new(Vote::new(term, 2), last);
            assert_eq!(would_grant(&voter, &request), expected, "{request}");
        }
    }
}
