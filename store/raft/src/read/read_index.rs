//! Being sure that nobody else leads: what linearizable reads and keep-alives rest on.
//!
//! A leader that was paused, or cut off, may have been replaced without having heard of it. So whoever answers with the newest state
//! asks a quorum first ("ReadIndex", Raft's thesis, 6.4), and only answers to questions that were asked after the read began count. openraft has
//! that too, but counts an answer to an earlier request as one to a later request without entries, if that was on its way by
//! then (`InflightAppendQueue::drain_acked`): a leader that wakes up with such an answer in its hands would trust it. So the questions are
//! asked here, each with an answer of its own.
//!
//! The question is only which term they are in. A heartbeat would ask that as well, but its answer waits until all is on disk that came
//! before it.
//!
//! A follower that asks for an index is a part of the quorum itself: it says in which term it is, and where it and the leader
//! together are a quorum, as in a cluster of three, nobody else has to be asked.
//!
//! Why either is enough: a leader of a later term needs the vote of one of the quorum, and who has given it is in that term from then
//! on. So when they were asked there was none, and everything that had been acknowledged was committed by the leader that
//! asks, or before it. No clock takes part: an answer may come as late as it likes.

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::time::{Instant, timeout, timeout_at};
use xebec_planted::{PlantedBug, is_planted};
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

/// Election timeouts after which voters are asked again. An answer may be late on a busy machine.
const ROUND_ELECTION_TIMEOUTS: u32 = 2;

/// How long those may still answer who are not needed any more.
const LEFTOVER_MAX: Duration = Duration::from_secs(1);

/// What a leader can say of itself, without knowing whether it still is one.
struct Unconfirmed {
    term: u64,
    /// Covers every write that it has acknowledged, those of the leaders before it, and whatever any reader has seen.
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
    /// Waits until this member shows everything that was acknowledged before the call.
    ///
    /// By read index, never by lease (Ongaro's thesis, section 6.4): the leader notes its commit index, at least that of
    /// the first entry of its own term, and then has a quorum answer that was asked after the request came
    /// ([`crate::vouching`]). No clock takes part. A leader that was paused for however long wakes up with requests in its
    /// hands, but the questions it then asks carry its old term, and whoever has voted since refuses them: no quorum, no
    /// index, no stale read. A member that follows asks the leader over the wire, and waits until it has applied the index.
    /// The read itself comes after: a pause in between makes it late, and a late read of a state that was current at some
    /// moment between request and answer is linearizable.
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

    /// An index that covers everything acknowledged before the call; shared with whoever asks at the same time.
    pub async fn read_index(&self) -> Result<u64, RequestFailure> {
        self.readers.index().await
    }

    /// Confirms with a quorum that this member leads, and catches up with what it leads.
    pub async fn confirm_leadership(&self) -> Result<(), RequestFailure> {
        if !self.node.leads() {
            return Err(RequestFailure::NotLeader);
        }
        self.linearizable().await?;
        if self.node.leads() { Ok(()) } else { Err(RequestFailure::NotLeader) }
    }

    /// `None` if this member does not lead as far as it knows. Raft itself is not asked, which would take a turn of its loop for each
    /// question, but what it has made known, and that may be a turn old. It is enough:
    ///
    /// - Who led in a term that is still its newest is that term's only leader, even if it has stepped down since.
    /// - What the leader acknowledges it has applied. Others may apply an entry first, and show it to readers; but they have heard
    ///   from this leader that it is committed ([`Peers::commit_told`](crate::peers::Peers::commit_told)).
    /// - What earlier leaders committed lies before the first entry of the own term. Until that is applied, all that there is covers it.
    /// - A turn changes the voters by one step at most, and a majority before the step has a member in common with every majority after it.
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

    /// An index that covers every write acknowledged before `follower` found itself in `term`; `None` if this member does not lead in that
    /// term, or is no quorum with that follower.
    pub fn read_index_for_follower(&self, follower: MemberId, term: u64) -> Option<u64> {
        let unconfirmed = self.unconfirmed()?;
        let both = BTreeSet::from([self.node.id(), follower]);
        (unconfirmed.term == term && is_quorum(&unconfirmed.voters, &both)).then_some(unconfirmed.index)
    }

    /// An index that covers every write acknowledged before the call; `None` if this member does not lead (any more), or too few answer.
    async fn confirmed_index(&self) -> Option<u64> {
        let Unconfirmed { term, index, voters } = self.unconfirmed()?;
        let mut acknowledged = BTreeSet::from([self.node.id()]);
        let all_voters: BTreeSet<MemberId> = voters.iter().flatten().copied().collect();
        let is_in_contact =
            |voter: &MemberId| *voter == self.node.id() || self.node.traffic().with(*voter).is_in_contact();
        let connected: BTreeSet<MemberId> = all_voters.iter().copied().filter(is_in_contact).collect();
        // Who hangs is not asked over and over, as long as there are enough others.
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

/// Answers readers with indexes, round by round, until it is dropped.
pub(crate) async fn run_rounds(reads: ReadIndex) {
    let closing = CloseReaders(reads.readers.clone());
    loop {
        let round = closing.0.next_round().await;
        let index = read_index(&reads, Instant::now() + REQUEST_TIMEOUT).await;
        closing.0.answer(round, &index);
    }
}

/// The planted bug: whoever was elected last, as far as it knows, is taken to lead still.
fn stale_index(reads: &ReadIndex) -> Option<u64> {
    (is_planted(PlantedBug::StaleRead) && reads.node.leads_in_term().is_some())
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
                // A read may be asked again of whoever leads next.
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
            Some(index) => return Ok(index),
            None if Instant::now() >= deadline => return Err(RequestFailure::NoLeader),
            None => pause(&mut leaders, leader, deadline).await,
        }
    }
}

/// `None` if this member does not lead (any more), or cannot reach enough others.
async fn read_index_here(reads: &ReadIndex, deadline: Instant) -> Result<Option<u64>, RequestFailure> {
    if let Some(index) = stale_index(reads) {
        return Ok(Some(index));
    }
    let mut leaders = reads.node.leaders();
    let until = deadline.min(Instant::now() + reads.node.election_timeout() * ROUND_ELECTION_TIMEOUTS);
    tokio::select! {
        biased;
        index = timeout_at(until, reads.confirmed_index()) => Ok(index.unwrap_or(None)),
        // Who is cut off may wait for answers for long.
        replaced = leaders.wait_for(|leader| *leader != Some(reads.node.id())) => match replaced {
            Ok(_) => Ok(None),
            Err(_) => Err(RequestFailure::Stopped),
        },
    }
}
