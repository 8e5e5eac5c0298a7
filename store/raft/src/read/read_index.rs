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

use std::{collections::BTreeSet, future::ready, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::time::timeout;
use xebec_proto::xebec::peer::v1::TermRequest;

use crate::{
    failover::fast_failover::is_quorum,
    member::Member,
    types::{MemberId, Vote},
    wire,
};

/// How long those may still answer who are not needed any more.
const LEFTOVER_MAX: Duration = Duration::from_secs(1);

/// What a leader can say of itself, without knowing whether it still is one.
struct Unconfirmed {
    term: u64,
    /// Covers every write that it has acknowledged, those of the leaders before it, and whatever any reader has seen.
    index: u64,
    voters: Vec<BTreeSet<MemberId>>,
}

impl Member {
    /// The term that this member is in, by its newest vote: the log has each before anybody hears of it.
    pub(crate) fn term_of_vote(&self) -> u64 {
        let vote = self.machine().log.vote().and_then(|bytes| wire::decode::<Vote>(&bytes).ok());
        vote.map_or(0, |vote| vote.leader_id.term)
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
        let term = self.term_of_vote();
        let voters = {
            let metrics = self.raft().metrics();
            let known = metrics.borrow_watched();
            if known.state != ServerState::Leader || known.current_term != term {
                return None;
            }
            known.membership_config.membership().get_joint_config().clone()
        };
        let applied = self.keyspace().view().position().filter(|applied| applied.term == term);
        let index = match applied {
            Some(applied) => applied.index.max(self.peers().commit_told()),
            None => self.machine().log.last_index()?,
        };
        Some(Unconfirmed { term, index, voters })
    }

    /// An index that covers every write acknowledged before `follower` found itself in `term`; `None` if this member does not lead in that
    /// term, or is no quorum with that follower.
    pub(crate) fn read_index_for_follower(&self, follower: MemberId, term: u64) -> Option<u64> {
        let unconfirmed = self.unconfirmed()?;
        let both = BTreeSet::from([self.id(), follower]);
        (unconfirmed.term == term && is_quorum(&unconfirmed.voters, &both)).then_some(unconfirmed.index)
    }

    /// An index that covers every write acknowledged before the call; `None` if this member does not lead (any more), or too few answer.
    pub(crate) async fn confirmed_index(&self) -> Option<u64> {
        let Unconfirmed { term, index, voters } = self.unconfirmed()?;
        let mut acknowledged = BTreeSet::from([self.id()]);
        let all_voters: BTreeSet<MemberId> = voters.iter().flatten().copied().collect();
        let is_in_contact = |voter: &MemberId| *voter == self.id() || self.traffic().with(*voter).is_in_contact();
        let connected: BTreeSet<MemberId> = all_voters.iter().copied().filter(is_in_contact).collect();
        // Who hangs is not asked over and over, as long as there are enough others.
        let asked = if is_quorum(&voters, &connected) { connected } else { all_voters };
        let ask = |voter: MemberId| {
            let member = self.clone();
            async move { (voter, member.ask(voter, TermRequest {}).await) }
        };
        let mut answers: FuturesUnordered<_> = asked.into_iter().filter(|voter| *voter != self.id()).map(ask).collect();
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
