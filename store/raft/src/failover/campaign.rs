//! Elections: when this member campaigns, and when it lets another do so (ADR 0115).
//!
//! A member is *without a leader* once its leader's process is [dead](super::fast_failover), has been silent for the
//! [election timeout in effect](crate::timing), or [fails the probes](super::probes) that a quorum passes. Only then does it
//! grant votes, and only then does it campaign:
//!
//! 1. It waits for its turn, by member ID, to avoid a split vote. If it has just granted another member a pre-vote, it gives way,
//!    once, for as long as that one needs to save its vote and ask for the others'.
//! 2. It asks each voter for a pre-vote (Raft thesis, 9.6), again and again, until a quorum grants it or a leader appears. So a
//!    member that is cut off raises no term. No response is too late, and since a member answers only after it has saved its
//!    last vote, slow disks and links slow the rounds down instead of making them overlap. Each response says
//!    how long that voter takes to save one, and the member waits for the election as long as the quorum needs.
//! 3. If it has granted a pre-vote to a lower ID meanwhile, it gives way, once. On a long link, turns do not prevent a tie.
//! 4. It has openraft start the election. After each that fails it waits twice as long, up to the ceiling.
//!
//! This decides only *when* votes are asked for and considered. Terms, logs and the votes themselves are openraft's, so safety
//! does not depend on anything here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{Stream, StreamExt as _, stream};
use openraft::{
    ServerState,
    raft::{VoteRequest, VoteResponse},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::quorum::is_quorum,
    network::{reply, within},
    node::raft_node::RaftNode,
    transport::peers::Purpose,
    types::{LogId, MemberId, TypeConfig, Vote},
    wire::{VoteMessage, frame},
};

/// Delay between successive voters' campaigns.
const TURN: Duration = Duration::from_millis(80);
/// The pause before a voter is asked again. It doubles up to the election timeout: voters lose a leader at nearly the same time.
const ASK_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Saving a vote syncs its file and its directory.
const VOTE_SYNCS: u32 = 2;
/// A quorum whose votes take longer than this to save is used only if no quicker one has granted within as long.
const SLOW_QUORUM: Duration = Duration::from_millis(160);
/// In the metadata of a pre-vote's response, in microseconds. A member of release 0.4 sends none.
pub(crate) const VOTE_SAVE_KEY: &str = "x-xebec-vote-save-micros";

/// What Raft's core knows. Reading it waits for a vote that is being saved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteState {
    pub vote: Vote,
    last_log_id: Option<LogId>,
    leads: bool,
}

#[derive(Clone)]
pub(crate) struct Campaign {
    node: RaftNode,
    grants: Arc<Mutex<Grants>>,
}

/// When this member last granted a pre-vote.
#[derive(Clone, Copy, Default)]
struct Grants {
    to_any: Option<Instant>,
    to_lower_id: Option<Instant>,
    /// The term that the last one was for.
    term: u64,
}

impl Grants {
    /// The last grant, unless its election has had a winner.
    fn undecided(&self, vote: Vote) -> Option<Instant> {
        let has_winner = vote.committed && vote.leader_id.term >= self.term;
        if has_winner { None } else { self.to_any }
    }
}

impl Campaign {
    pub fn new(node: RaftNode) -> Self {
        Self { node, grants: Arc::default() }
    }

    /// Campaigns whenever this member is without a leader.
    pub async fn run(self) {
        let mut failed_elections = 0;
        let mut gave_way_at = None;

        while let Some((state, had_leader)) = self.wait_until_due().await {
            if had_leader {
                failed_elections = 0;
            }

            let may_give_way = gave_way_at != Some(state.vote);
            let earlier = self.grants.lock().undecided(state.vote);
            if may_give_way && self.give_way(earlier).await {
                gave_way_at = Some(state.vote);
                continue;
            }

            let begun = Instant::now();
            if !self.wins_pre_vote(state).await {
                continue;
            }

            let tied = self.grants.lock().to_lower_id.filter(|granted| *granted >= begun);
            if may_give_way && self.give_way(tied).await {
                gave_way_at = Some(state.vote);
                continue;
            }

            let term = state.vote.leader_id.term + 1;
            if failed_elections == 0 {
                tracing::info!(term, "starting an election");
            } else {
                tracing::warn!(term, failed_elections, "failed to elect a leader; starting another election");
            }
            if self.node.raft().trigger().elect(false).await.is_err() {
                return;
            }

            let backoff = self.node.election_timeout().saturating_mul(2_u32.saturating_pow(failed_elections));
            failed_elections = failed_elections.saturating_add(1);
            self.pause(backoff.min(self.node.timer().ceiling())).await;
        }
    }

    /// The response to a pre-vote. It changes no term and saves nothing. `None` if Raft has stopped.
    pub async fn pre_vote(&self, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let state = self.vote_state().await?;
        let contact = self.node.leader_contact();
        contact.note_campaign();

        // A leader that is being replaced has the longest log, and could win again.
        let is_ill =
            contact.replaceable().is_some_and(|ill| ill.leader_id.voted_for == request.vote.leader_id.voted_for);
        let is_granted = !self.has_leader(&state) && !is_ill && would_grant(&state, request);

        if is_granted {
            let mut grants = self.grants.lock();
            grants.to_any = Some(Instant::now());
            grants.term = request.vote.leader_id.term;
            if request.vote.leader_id.voted_for < self.node.id() {
                grants.to_lower_id = grants.to_any;
            }
        }

        // The follower that a leader without a quorum still reaches has the longest log, so no other member may be able to win.
        if request.last_log_id < state.last_log_id {
            contact.give_up_leader_without_quorum();
        }
        Some(VoteResponse::new(state.vote, state.last_log_id, is_granted))
    }

    /// `None` if Raft has stopped.
    pub async fn vote_state(&self) -> Option<VoteState> {
        // Not `with_raft_state`, which logs an error when its caller is cancelled, as a peer's request is after its deadline.
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let request = self.node.raft().external_request(|state| {
            let state = VoteState {
                vote: *state.vote_ref(),
                last_log_id: state.log_ids.last().copied(),
                leads: state.server_state == ServerState::Leader,
            };
            if sender.send(state).is_err() {
                tracing::trace!("the read of the vote was cancelled");
            }
        });

        request.await.ok()?;
        receiver.await.ok()
    }

    /// Whether this member leads with a quorum, or follows a leader that is alive and has one.
    pub fn has_leader(&self, state: &VoteState) -> bool {
        let is_former_leader = !state.leads && state.vote.leader_id.voted_for == self.node.id();
        // That leader has waited for an election timeout already, so a vote need not wait for another.
        let follows_without_quorum = !state.leads && self.node.leader_contact().leader_lacks_quorum();

        state.vote.committed && !is_former_leader && !follows_without_quorum && !self.time_left(state).is_zero()
    }

    /// The time until this member gives up on its leader, its quorum, or the election that it has voted in.
    fn time_left(&self, state: &VoteState) -> Duration {
        let contact = self.node.leader_contact();
        if contact.gone() == Some(state.vote) || contact.replaceable() == Some(state.vote) {
            return Duration::ZERO;
        }

        let heard = match state.leads {
            true => contact.quorum_heard(self.node.id(), &self.node.voter_sets()),
            false => contact.leader_heard(),
        };
        self.node.timer().time_left(heard, 1)
    }

    fn is_due(&self, state: &VoteState) -> bool {
        !state.leads && self.node.raft().runtime_config().is_elect_enabled() && self.time_left(state).is_zero()
    }

    /// Waits until it is this member's turn to campaign. Also returns whether there was a leader meanwhile; `None` if Raft has
    /// stopped.
    async fn wait_until_due(&self) -> Option<(VoteState, bool)> {
        let mut had_leader = false;
        loop {
            let state = self.vote_state().await?;
            had_leader |= state.vote.committed;

            if self.is_due(&state)
                && let Some(turn) = self.turn(&state)
            {
                sleep(TURN * turn).await;
                let state = self.vote_state().await?;
                if self.is_due(&state) {
                    return Some((state, had_leader));
                }
            } else {
                let time_left = self.time_left(&state);
                self.pause(if time_left.is_zero() { self.node.timer().floor() } else { time_left }).await;
            }
        }
    }

    /// How long this member takes to save a vote. The last one may have been saved before the disk became slow.
    pub fn vote_save(&self) -> Duration {
        self.node.timer().last_vote_save().max(self.node.sync_time() * VOTE_SYNCS)
    }

    /// Waits for the election of a member that was `granted` a pre-vote then; `false` if that is too long ago.
    async fn give_way(&self, granted: Option<Instant>) -> bool {
        let head_start = self.node.election_timeout() + self.vote_save() * 2;
        let Some(time_left) = granted.and_then(|granted| head_start.checked_sub(granted.elapsed())) else {
            return false;
        };
        sleep(time_left.min(self.node.timer().ceiling())).await;
        true
    }

    /// Sleeps, unless the leader is lost sooner.
    async fn pause(&self, time: Duration) {
        tokio::select! {
            biased;
            () = self.node.leader_contact().leader_lost.notified() => {}
            () = sleep(time) => {}
        }
    }

    /// This member's place among the voters, without the lost leader; `None` if it is no voter. One that keeps stalling comes
    /// after all that do not.
    fn turn(&self, state: &VoteState) -> Option<u32> {
        let lost = state.vote.committed.then_some(state.vote.leader_id.voted_for);
        let voters: BTreeSet<MemberId> = self.node.voter_sets().into_iter().flatten().collect();

        let mut candidates = voters.iter().copied().filter(|voter| *voter == self.node.id() || Some(*voter) != lost);
        let skipped = if self.node.timer().keeps_stalling() { candidates.clone().count() } else { 0 };
        u32::try_from(skipped + candidates.position(|voter| voter == self.node.id())?).ok()
    }

    /// Asks for pre-votes until a quorum has granted them; `false` once there is a leader, or a vote was cast.
    async fn wins_pre_vote(&self, begun: VoteState) -> bool {
        let voters = self.node.voter_sets();
        let others: BTreeSet<_> = voters.iter().flatten().filter(|voter| **voter != self.node.id()).collect();
        let mut answers = stream::select_all(others.into_iter().map(|voter| Box::pin(self.keep_asking(*voter))));
        // This member's own saves are awaited anyway.
        let mut granted = BTreeMap::from([(self.node.id(), Duration::ZERO)]);
        let mut slow_since = None;

        loop {
            let is_current = |state: &VoteState| state.vote == begun.vote && self.is_due(state);
            let state = self.vote_state().await.filter(is_current);
            let Some(state) = state.filter(|_| self.node.voter_sets() == voters) else { return false };

            let mut patience = self.node.timer().floor();
            if let Some(vote_save) = quorum_vote_save(&voters, &granted) {
                patience = SLOW_QUORUM.saturating_sub(slow_since.get_or_insert_with(Instant::now).elapsed());
                if vote_save <= SLOW_QUORUM || patience.is_zero() {
                    // The election in which this member has voted may still be waiting for these voters.
                    self.node.timer().set_quorum_vote_save(vote_save);
                    return self.is_due(&state);
                }
            }

            match timeout(patience, answers.next()).await {
                Ok(Some((voter, Some(vote_save)))) => drop(granted.insert(voter, vote_save)),
                Ok(Some((voter, None))) => drop(granted.remove(&voter)),
                Ok(None) => return false,
                Err(_) => {}
            }
        }
    }

    /// A voter's answers, with one request in flight. One that has granted is asked again too, since it may hear from a leader.
    fn keep_asking(&self, voter: MemberId) -> impl Stream<Item = (MemberId, Option<Duration>)> {
        stream::unfold(Duration::ZERO, move |pause| async move {
            sleep(pause).await;
            let grant = self.ask(voter).await;
            Some(((voter, grant), (pause * 2).max(ASK_PAUSE_MIN).min(self.node.election_timeout())))
        })
    }

    /// If the voter grants a pre-vote, how long it takes to save a vote.
    async fn ask(&self, voter: MemberId) -> Option<Duration> {
        let state = self.vote_state().await?;
        let request = VoteRequest::new(Vote::new(state.vote.leader_id.term + 1, self.node.id()), state.last_log_id);
        let message = frame(&VoteMessage::from(&request)).ok()?;

        let mut client = self.node.peers().raft(voter, &self.node.node_of(voter)?, Purpose::Heartbeat).ok()?;
        let call = async {
            let response = client.pre_vote(message).await;
            let micros =
                response.as_ref().ok().and_then(|it| it.metadata().get(VOTE_SAVE_KEY)?.to_str().ok()?.parse().ok());
            Ok((reply(response)?, Duration::from_micros(micros.unwrap_or(0))))
        };

        let (response, vote_save) = within(self.node.timer(), call).await.ok()?;
        counts_as_granted(&request, &response).then_some(vote_save)
    }
}

/// How long the quickest quorum among the `granted` voters takes to save their votes; `None` if they are no quorum.
fn quorum_vote_save(voters: &[BTreeSet<MemberId>], granted: &BTreeMap<MemberId, Duration>) -> Option<Duration> {
    let has_quorum_within = |limit: &Duration| {
        let quick = granted.iter().filter(|(_, vote_save)| *vote_save <= limit).map(|(voter, _)| *voter);
        is_quorum(voters, &quick.collect())
    };
    granted.values().copied().filter(has_quorum_within).min()
}

/// Raft's voting rule.
fn would_grant(state: &VoteState, request: &VoteRequest<TypeConfig>) -> bool {
    request.last_log_id >= state.last_log_id && request.vote.leader_id.term > state.vote.leader_id.term
}

/// A voter that rejects only the term counts as well. The election then fails without disturbing it, and teaches the candidate
/// that term. Otherwise the member with the longest log and the one with the highest term would reject each other for ever.
fn counts_as_granted(request: &VoteRequest<TypeConfig>, response: &VoteResponse<TypeConfig>) -> bool {
    let is_term_too_low = response.vote.leader_id.term >= request.vote.leader_id.term;
    response.vote_granted || (is_term_too_low && request.last_log_id >= response.last_log_id)
}

#[cfg(test)]
mod tests {
    use xebec_store_core::LogPosition;

    use super::*;
    use crate::types::log_id;

    fn at(term: u64, index: u64) -> Option<LogId> {
        Some(log_id(&LogPosition { term, node: 0, index }))
    }

    #[test]
    fn a_candidate_needs_an_up_to_date_log_and_a_newer_term() {
        let voter = VoteState { vote: Vote::new_committed(3, 1), last_log_id: at(3, 10), leads: false };
        for (term, last, expected) in
            [(4, at(3, 10), true), (4, at(3, 11), true), (4, at(2, 99), false), (4, None, false), (3, at(3, 10), false)]
        {
            let request = VoteRequest::new(Vote::new(term, 2), last);
            assert_eq!(would_grant(&voter, &request), expected, "{request}");
        }
    }

    #[test]
    fn the_member_with_the_longest_log_campaigns_although_its_term_is_behind() {
        let request = VoteRequest::new(Vote::new(6, 1), at(5, 10));
        let rejection = |vote, last| counts_as_granted(&request, &VoteResponse::new(vote, last, false));

        assert!(rejection(Vote::new(10, 2), at(5, 9)));
        assert!(!rejection(Vote::new(10, 2), at(5, 11)), "its log is behind too");
        assert!(!rejection(Vote::new_committed(5, 2), at(5, 10)), "the voter has a leader");
    }
}
