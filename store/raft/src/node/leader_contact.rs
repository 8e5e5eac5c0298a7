//! Leader liveness: a leader's contact with a quorum, and a follower's with its leader.
//!
//! A leader that no quorum answers keeps its role and its heartbeats, but says so in them (etcd's CheckQuorum steps down
//! instead). Such heartbeats do not count as contact. Otherwise the one follower that it still reaches would refuse to vote, and
//! of five members a connected majority could stay without a leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{
    cluster::quorum::is_quorum,
    node::timeout_cause::PastLeaders,
    timing::{ElectionTimer, RunningTime},
    types::{MemberId, Vote},
};

/// Election timeouts of silence after which a follower reports no leader to its clients. By then it has campaigned (etcd's
/// followers wait one to two).
pub(crate) const SILENT_ELECTION_TIMEOUTS: u32 = 2;

/// When this member last heard from its leader, or as the leader from each follower; and the previous leaders.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    timer: Arc<ElectionTimer>,
    last: Mutex<Last>,
    followers: Mutex<Followers>,
    past: Mutex<PastLeaders>,
    /// As the last leader measured it; zero if it has not said.
    quorum_sync: Mutex<Duration>,
    /// Notified when the leader is given up before its timeout.
    pub leader_lost: Notify,
}

/// The last leader that sent a message.
#[derive(Debug, Default)]
struct Last {
    vote: Option<Vote>,
    /// Its last message that counts as contact; the member's start before any.
    at: RunningTime,
    last_heartbeat: Option<Instant>,
    lacks_quorum: bool,
    is_gone: bool,
}

#[derive(Debug, Default)]
struct Followers {
    answered: BTreeMap<MemberId, RunningTime>,
    /// As of the last liveness check, for heartbeats.
    lack_quorum: bool,
}

impl LeaderContact {
    pub fn new(timer: Arc<ElectionTimer>) -> Self {
        Self {
            timer,
            last: Mutex::default(),
            followers: Mutex::default(),
            past: Mutex::default(),
            quorum_sync: Mutex::default(),
            leader_lost: Notify::new(),
        }
    }

    /// The leader history as this member saw it.
    pub fn past_leaders(&self) -> PastLeaders {
        *self.past.lock()
    }

    /// Records a leader change seen by member `own`.
    pub fn note_leader(&self, leader: Option<MemberId>, own: MemberId) {
        self.past.lock().note(leader, own, Instant::now());
    }

    /// Marks `leader` as dead, unless another leader was heard from since.
    pub fn count_as_gone(&self, leader: MemberId) -> bool {
        let mut last = self.last.lock();
        last.is_gone = last.vote.is_some_and(|vote| vote.leader_id.voted_for == leader);
        if last.is_gone {
            self.leader_lost.notify_one();
        }
        last.is_gone
    }

    /// The vote of the last leader heard from, if it is dead.
    pub fn gone(&self) -> Option<Vote> {
        let last = self.last.lock();
        last.vote.filter(|_| last.is_gone)
    }

    /// Whether the last leader heard from has said that no quorum answers it.
    pub fn leader_lacks_quorum(&self) -> bool {
        self.last.lock().lacks_quorum
    }

    /// Stops waiting for a leader that has said that no quorum answers it, until it has one again.
    pub fn give_up_leader_without_quorum(&self) {
        let mut last = self.last.lock();
        if last.lacks_quorum {
            last.at = Duration::ZERO;
            self.leader_lost.notify_one();
        }
    }

    /// Records entries or a snapshot from this vote's leader.
    pub fn note(&self, vote: &Vote) {
        let now = self.timer.now();
        let mut last = self.last.lock();
        if last.follow(vote, now) && !last.lacks_quorum {
            last.at = now;
        }
    }

    /// Records a heartbeat from this vote's leader.
    pub fn note_heartbeat(&self, vote: &Vote, lacks_quorum: bool) {
        let now = self.timer.now();
        let mut last = self.last.lock();
        if !last.follow(vote, now) {
            return;
        }

        last.lacks_quorum = lacks_quorum;
        if !lacks_quorum {
            last.at = now;
        }
        if let Some(previous) = last.last_heartbeat.replace(Instant::now()) {
            self.timer.record_heartbeat(previous.elapsed());
        }
    }

    /// When a leader was last heard from.
    pub fn leader_heard(&self) -> RunningTime {
        self.last.lock().at
    }

    /// Records that a follower has accepted this leader's heartbeat or entries.
    pub fn note_answer(&self, follower: MemberId) {
        let now = self.timer.now();
        self.followers.lock().answered.insert(follower, now);
    }

    /// The latest time since which a quorum has answered the leader `own`.
    pub fn quorum_heard(&self, own: MemberId, voters: &[BTreeSet<MemberId>]) -> RunningTime {
        let mut answers: Vec<_> = self.followers.lock().answered.iter().map(|(id, at)| (*at, *id)).collect();
        answers.push((self.timer.now(), own));
        answers.sort_unstable();

        let mut answered = BTreeSet::new();
        let completing = answers.into_iter().rev().find(|(_, id)| {
            answered.insert(*id);
            is_quorum(voters, &answered)
        });
        completing.map_or(Duration::ZERO, |(at, _)| at)
    }

    pub fn quorum_sync(&self) -> Duration {
        *self.quorum_sync.lock()
    }

    pub fn set_quorum_sync(&self, time: Duration) {
        *self.quorum_sync.lock() = time;
    }

    /// Whether this member leads without a quorum, as of the last liveness check.
    pub fn lacks_quorum(&self) -> bool {
        self.followers.lock().lack_quorum
    }

    pub fn set_lacks_quorum(&self, lacks_quorum: bool) {
        self.followers.lock().lack_quorum = lacks_quorum;
    }
}

impl Last {
    /// Makes `vote` the last leader's; `false` if a later leader is known.
    fn follow(&mut self, vote: &Vote, now: RunningTime) -> bool {
        match self.vote {
            Some(known) if known.leader_id.term > vote.leader_id.term => return false,
            Some(known) if known == *vote => self.is_gone = false,
            _ => *self = Self { vote: Some(*vote), at: now, ..Self::default() },
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn leader_contact() -> LeaderContact {
        LeaderContact::new(Arc::new(ElectionTimer::new(Duration::from_millis(400), Duration::from_millis(80))))
    }

    /// Lets one tick pass, and returns the time.
    async fn later(contact: &LeaderContact) -> RunningTime {
        advance(contact.timer.tick() - Instant::now()).await;
        contact.timer.now()
    }

    #[tokio::test(start_paused = true)]
    async fn neither_a_leader_without_a_quorum_nor_a_deposed_one_counts_as_contact() {
        let contact = leader_contact();
        let leader = Vote::new_committed(3, 1);
        let first = later(&contact).await;
        contact.note_heartbeat(&leader, false);

        later(&contact).await;
        contact.note_heartbeat(&leader, true);
        contact.note(&leader);
        contact.note_heartbeat(&Vote::new_committed(2, 9), false);
        assert_eq!(contact.leader_heard(), first);

        contact.give_up_leader_without_quorum();
        assert_eq!(contact.leader_heard(), Duration::ZERO);

        let repaired = later(&contact).await;
        contact.note_heartbeat(&leader, false);
        contact.give_up_leader_without_quorum();
        assert_eq!(contact.leader_heard(), repaired);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quorum_was_heard_when_its_slowest_member_was() {
        let contact = leader_contact();
        let five = [BTreeSet::from([1, 2, 3, 4, 5])];
        let first = later(&contact).await;
        contact.note_answer(2);
        assert_eq!(contact.quorum_heard(1, &five), Duration::ZERO);

        let second = later(&contact).await;
        contact.note_answer(3);
        contact.note_answer(9);
        assert_eq!(contact.quorum_heard(1, &five), first);
        assert_eq!(contact.quorum_heard(1, &[BTreeSet::from([1])]), second);
    }

    #[tokio::test]
    async fn a_leader_stays_dead_until_a_leader_is_heard_from() {
        let contact = leader_contact();
        let vote = Vote::new_committed(3, 1);
        assert!(!contact.count_as_gone(1), "never heard");

        contact.note(&vote);
        assert!(!contact.count_as_gone(2));
        assert_eq!(contact.gone(), None);
        assert!(contact.count_as_gone(1));
        assert_eq!(contact.gone(), Some(vote));

        contact.note(&vote);
        assert_eq!(contact.gone(), None);
    }
}
