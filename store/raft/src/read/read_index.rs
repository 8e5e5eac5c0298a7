//! ReadIndex: confirms leadership with a quorum before a linearizable read or a lease renewal (Raft thesis, 6.4).
//!
//! A paused or partitioned leader may have been replaced without knowing it, so only responses to requests sent after
//! the read began may count. openraft has ReadIndex too, but counts the response to an earlier request for a later one
//! without entries that was already in flight (`InflightAppendQueue::drain_acked`). A leader that resumed with such a
//! response pending would trust it. So confirmation is done here, with a response per request.
//!
//! The request asks only for the peer's term. A heartbeat would do too, but its response waits for earlier entries to
//! reach the disk.
//!
//! A follower that requests an index sends its own term and counts toward the quorum. In a cluster of three, no other
//! member is asked.
//!
//! This is safe because a leader of a later term needs a vote from that quorum, and a member that gave one is in the
//! later term from then on. So there was no such leader when they were asked, and every acknowledged write was
//! committed by this leader or an earlier one. No clock is involved: a response may be arbitrarily late.

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::time::{Instant, timeout, timeout_at};
use xebec_failpoints::{Failpoint, is_enabled};
use xebec_proto::xebec::peer::v1::{ReadIndexRequest, TermRequest};

use crate::{
    cluster::quorum::is_quorum,
    error::RequestFailure,
    node::{
        raft_node::RaftNode,
        retry::{REQUEST_TIMEOUT, limited, pause},
    },
    read::queue::{CloseReaders, Readers},
    types::MemberId,
};

/// Election timeouts after which a round is retried. Responses may be late on a busy machine.
const ROUND_ELECTION_TIMEOUTS: u32 = 2;

/// How long responses beyond the quorum are still drained.
const LEFTOVER_MAX: Duration = Duration::from_secs(1);

/// A leader's read index before leadership is confirmed.
struct Unconfirmed {
    term: u64,
    /// Covers every write acknowledged by this or an earlier leader, and everything that any reader has seen.
    index: u64,
    voters: Vec<BTreeSet<MemberId>>,
}

/// Confirms leadership for linearizable reads and lease renewals.
#[derive(Clone)]
pub(crate) struct ReadIndex {
    pub node: RaftNode,
    pub readers: Arc<Readers>,
}

impl ReadIndex {
    /// Waits until this member has applied every write acknowledged before the call.
    ///
    /// The leader notes its commit index, at least that of its term's first entry, and then confirms its leadership
    /// with a quorum. A leader that resumes after a pause of any length finds that a quorum has moved to a later term,
    /// and gets no index. A follower requests the index from the leader and waits until it has applied it. A pause
    /// before the read itself only makes it late, and a state that was current at some point between request and
    /// response is linearizable.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`], [`RequestFailure::Timeout`] and the like; nothing was changed.
    pub async fn linearizable(&self) -> Result<(), RequestFailure> {
        let index = self.read_index().await?;
        let mut applied = self.node.feed().applied();
        match limited(REQUEST_TIMEOUT, applied.wait_for(|applied| *applied >= index)).await? {
            Ok(_) => Ok(()),
            Err(_) => Err(RequestFailure::Stopped),
        }
    }

    /// An index that covers every write acknowledged before the call, shared with concurrent callers.
    pub async fn read_index(&self) -> Result<u64, RequestFailure> {
        self.readers.index().await
    }

    /// Confirms leadership with a quorum, and waits until the read index is applied.
    pub async fn confirm_leadership(&self) -> Result<(), RequestFailure> {
        if !self.node.leads() {
            return Err(RequestFailure::NotLeader);
        }
        self.linearizable().await?;
        if self.node.leads() { Ok(()) } else { Err(RequestFailure::NotLeader) }
    }

    /// The unconfirmed read index; `None` if this member is not the leader. It uses Raft's published metrics, which may
    /// be one iteration of its loop old, to avoid a round trip through that loop. That is enough:
    ///
    /// - A member that led in its current term is that term's only leader, even if it has stepped down since.
    /// - The leader has applied what it acknowledged. Followers may apply an entry first and serve it, but only after
    ///   this leader told them it is committed ([`Peers::commit_told`](crate::transport::peers::Peers::commit_told)).
    /// - Entries committed by earlier leaders precede this term's first entry. Until that is applied, the last log
    ///   index covers them.
    /// - One iteration changes the voters by at most one step, and the majorities before and after a step intersect.
    fn unconfirmed(&self) -> Option<Unconfirmed> {
        let term = self.node.term_of_vote();
        let voters = {
            let metrics = self.node.raft().metrics();
            let known = metrics.borrow_watched();
            if known.state != ServerState::Leader || known.current_term != term {
                return None;
            }
            known.membership_config.membership().get_joint_config().clone()
        };
        let applied = self.node.keyspace().view().position().filter(|applied| applied.term == term);
        let index = match applied {
            Some(applied) => applied.index.max(self.node.peers().commit_told()),
            None => self.node.machine().log.last_index()?,
        };
        Some(Unconfirmed { term, index, voters })
    }

    /// An index that covers every write acknowledged before `follower` was in `term`; `None` if this member is not the
    /// leader of that term, or the two are not a quorum.
    pub fn read_index_for_follower(&self, follower: MemberId, term: u64) -> Option<u64> {
        let unconfirmed = self.unconfirmed()?;
        let both = BTreeSet::from([self.node.id(), follower]);
        (unconfirmed.term == term && is_quorum(&unconfirmed.voters, &both)).then_some(unconfirmed.index)
    }

    /// An index that covers every write acknowledged before the call; `None` if this member is not the leader or no
    /// quorum responds.
    async fn confirmed_index(&self) -> Option<u64> {
        let Unconfirmed { term, index, voters } = self.unconfirmed()?;
        let mut acknowledged = BTreeSet::from([self.node.id()]);

        let all_voters: BTreeSet<MemberId> = voters.iter().flatten().copied().collect();
        let is_in_contact =
            |voter: &MemberId| *voter == self.node.id() || self.node.traffic().with(*voter).is_in_contact();
        let connected: BTreeSet<MemberId> = all_voters.iter().copied().filter(is_in_contact).collect();
        // Skip inactive peers as long as the others form a quorum.
        let asked = if is_quorum(&voters, &connected) { connected } else { all_voters };

        let ask = |voter: MemberId| {
            let node = self.node.clone();
            async move { (voter, node.ask(voter, TermRequest {}).await) }
        };
        let mut answers: FuturesUnordered<_> =
            asked.into_iter().filter(|voter| *voter != self.node.id()).map(ask).collect();

        while !is_quorum(&voters, &acknowledged) {
            match answers.next().await? {
                (voter, Ok(answer)) if answer.term <= term => drop(acknowledged.insert(voter)),
                (_, Ok(_)) => return None,
                (_, Err(_)) => {}
            }
        }

        if !answers.is_empty() {
            tokio::spawn(timeout(LEFTOVER_MAX, answers.for_each(|_| ready(()))));
        }
        Some(index)
    }
}

/// Serves batches of readers until it is dropped.
pub(crate) async fn run_rounds(reads: ReadIndex) {
    let closing = CloseReaders(reads.readers.clone());
    loop {
        let round = closing.0.next_round().await;
        let index = read_index(&reads, Instant::now() + REQUEST_TIMEOUT).await;
        closing.0.answer(round, &index);
    }
}

/// Failpoint: whoever was elected last, as far as it knows, is taken to lead still.
fn stale_index(reads: &ReadIndex) -> Option<u64> {
    (is_enabled(Failpoint::StaleRead) && reads.node.leads_in_term().is_some())
        .then(|| *reads.node.feed().applied().borrow())
}

/// An index that covers every write acknowledged before this call.
async fn read_index(reads: &ReadIndex, deadline: Instant) -> Result<u64, RequestFailure> {
    if let Some(index) = stale_index(reads) {
        return Ok(index);
    }

    let mut leaders = reads.node.leaders();
    loop {
        let leader = *leaders.borrow_and_update();
        let index = match leader {
            Some(leader) if leader == reads.node.id() => read_index_here(reads, deadline).await?,
            Some(leader) => {
                let asked = reads.node.ask(leader, ReadIndexRequest { term: reads.node.term_of_vote() });
                // A read is safe to retry with the next leader.
                tokio::select! {
                    answer = timeout_at(deadline, asked) => answer.ok().and_then(Result::ok).map(|answer| answer.index),
                    changed = leaders.changed() => {
                        if changed.is_err() {
                            return Err(RequestFailure::Stopped);
                        }
                        continue;
                    }
                }
            }
            None => None,
        };

        match index {
            Some(index) => return await_current_term(reads, deadline).await.map(|()| index),
            None if Instant::now() >= deadline => return Err(RequestFailure::NoLeader),
            None => pause(&mut leaders, leader, deadline).await,
        }
    }
}

/// Waits until this member has applied an entry of its current term.
///
/// An index says how far to apply only if this member's history is the leader's. If that [was replaced](crate::cluster::replaced_history),
/// the member may be past the index with other entries. It then exits, and never applies one of the leader's term.
async fn await_current_term(reads: &ReadIndex, deadline: Instant) -> Result<(), RequestFailure> {
    let term = reads.node.term_of_vote();
    let is_current = |_: &u64| reads.node.keyspace().view().position().is_some_and(|applied| applied.term >= term);

    let mut applied = reads.node.feed().applied();
    match limited(deadline.saturating_duration_since(Instant::now()), applied.wait_for(is_current)).await? {
        Ok(_) => Ok(()),
        Err(_) => Err(RequestFailure::Stopped),
    }
}

/// `None` if this member is no longer the leader or cannot reach a quorum.
async fn read_index_here(reads: &ReadIndex, deadline: Instant) -> Result<Option<u64>, RequestFailure> {
    if let Some(index) = stale_index(reads) {
        return Ok(Some(index));
    }
    let mut leaders = reads.node.leaders();
    let until = deadline.min(Instant::now() + reads.node.election_timeout() * ROUND_ELECTION_TIMEOUTS);
    tokio::select! {
        biased;
        index = timeout_at(until, reads.confirmed_index()) => Ok(index.unwrap_or(None)),
        // A partitioned leader could wait long for responses.
        replaced = leaders.wait_for(|leader| *leader != Some(reads.node.id())) => match replaced {
            Ok(_) => Ok(None),
            Err(_) => Err(RequestFailure::Stopped),
        },
    }
}
