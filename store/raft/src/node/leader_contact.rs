//! Leader liveness: a leader's contact with a quorum, and a follower's with its leader.
//!
//! A leader that no quorum answers keeps its role and its heartbeats, but says so in them (etcd's CheckQuorum steps down
//! instead). Such heartbeats do not count as contact. Otherwise the one follower that it still reaches would refuse to vote, and
//! of five members a connected majority could stay without a leader.
//!
//! Heartbeats do not prove that a leader does its work. A follower also keeps its reasons to doubt that, and the result of the
//! [probes](crate::failover::probes) that follow from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{
    cluster::quorum::is_quorum,
    error::NoProgress,
    node::timeout_cause::PastLeaders,
    timing::{ElectionTimer, RunningTime},
    types::{MemberId, Vote},
};

/// Election timeouts of silence after which a follower reports no leader to its clients. By then it has campaigned (etcd's
/// followers wait one to two).
pub(crate) const SILENT_ELECTION_TIMEOUTS: u32 = 2;
/// A write waits for so many syncs of a quorum: the one in flight, and its own.
const WRITE_SYNCS: u32 = 2;

/// What a follower's probes say about its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reach {
    #[default]
    Responds,
    /// It does not respond, and neither does a quorum without it.
    Silent,
    /// It does not respond, but a quorum without it does.
    Replaceable,
}

/// When this member last heard from its leader, or as the leader from each follower; and the previous leaders.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    timer: Arc<ElectionTimer>,
    last: Mutex<Last>,
    followers: Mutex<Followers>,
    past: Mutex<PastLeaders>,
    /// As the last leader measured it; zero if it has not said.
    quorum_sync: Mutex<Duration>,
    /// How long the leader's commit index has stood still with entries waiting, as it measured that.
    commit_wait: Mutex<Duration>,
    /// Notified when the leader is given up before its timeout.
    pub leader_lost: Notify,
}

/// The last leader that sent a message.
#[derive(Debug, Default)]
struct Last {
    vote: Option<Vote>,
    /// Its last message that counts as contact; the member's start before any.
    at: RunningTime,
    lacks_quorum: bool,
    is_gone: bool,
    doubts: Doubts,
}

#[derive(Debug, Default)]
struct Doubts {
    /// The first request to the leader since its last response.
    unanswered_since: Option<Instant>,
    /// Whether another member has asked for a pre-vote.
    is_challenged: bool,
    reach: Reach,
}

#[derive(Debug, Default)]
struct Followers {
    answered: BTreeMap<MemberId, RunningTime>,
    /// When each one's last answered heartbeat was sent, and when its response came.
    round_trips: BTreeMap<MemberId, (Instant, Instant)>,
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
            commit_wait: Mutex::default(),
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
        last.is_gone = last.is_of(leader);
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
    }

    /// The vote of the last leader heard from.
    pub fn last_leader(&self) -> Option<Vote> {
        self.last.lock().vote
    }

    /// Records that a request is sent to a peer, which may be the leader.
    pub fn note_request(&self, to: MemberId) {
        let mut last = self.last.lock();
        if last.is_of(to) {
            last.doubts.unanswered_since.get_or_insert_with(Instant::now);
        }
    }

    pub fn note_response(&self, from: MemberId) {
        let mut last = self.last.lock();
        if last.is_of(from) {
            last.doubts.unanswered_since = None;
        }
    }

    /// Records that another member asks for a pre-vote. This one may have no clients, and would not notice the fault itself.
    pub fn note_campaign(&self) {
        self.last.lock().doubts.is_challenged = true;
    }

    /// Whether the leader's work stands still, as this member, the leader itself or another member sees it.
    pub fn doubts_leader(&self) -> bool {
        // Half of an extended timeout, since the probes then wait for a whole one.
        let write_max = (self.timer.timeout() / 2).max(self.timer.floor()) + self.quorum_sync() * WRITE_SYNCS;
        let commit_wait = self.commit_wait();

        let last = self.last.lock();
        let Doubts { unanswered_since, is_challenged, reach } = last.doubts;
        let request_wait = unanswered_since.map_or(Duration::ZERO, |since| since.elapsed());
        request_wait.max(commit_wait) > write_max || is_challenged || reach != Reach::Responds
    }

    /// Records the result of probing this vote's leader, which settles the doubts so far. Returns whether it is news.
    pub fn set_reach(&self, vote: Vote, reach: Reach) -> bool {
        let mut last = self.last.lock();
        if last.vote != Some(vote) {
            return false;
        }

        let before = std::mem::replace(&mut last.doubts, Doubts { reach, ..Doubts::default() }).reach;
        if reach == Reach::Replaceable && before != reach {
            self.leader_lost.notify_one();
        }
        before != reach
    }

    /// For a member that leads itself.
    pub fn forget_doubts(&self) {
        self.last.lock().doubts = Doubts::default();
    }

    /// The vote of the last leader heard from, if a quorum without it responds to probes and it does not.
    pub fn replaceable(&self) -> Option<Vote> {
        let last = self.last.lock();
        last.vote.filter(|_| last.doubts.reach == Reach::Replaceable)
    }

    /// Whether writes through this member get anywhere. Commits may stand still for as long as a leader may ever be silent.
    pub fn check_progress(&self) -> Result<(), NoProgress> {
        let commit_wait = self.commit_wait();
        if commit_wait > self.timer.ceiling() {
            return Err(NoProgress::NoCommits { seconds: commit_wait.as_secs() });
        }
        if self.last.lock().doubts.reach != Reach::Responds {
            return Err(NoProgress::LeaderUnreachable);
        }
        Ok(())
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

    /// Records the response to a heartbeat that the leader `own` sent at `begun`. Its round trip counts toward the election
    /// timeout only if no quorum was quicker meanwhile.
    pub fn note_round_trip(&self, follower: MemberId, begun: Instant, own: MemberId, voters: &[BTreeSet<MemberId>]) {
        let now = Instant::now();
        let took = now - begun;

        let mut followers = self.followers.lock();
        followers.round_trips.insert(follower, (begun, now));
        let quicker = followers.round_trips.iter().filter(|(_, (sent, came))| *came >= begun && *came - *sent < took);
        let quicker = quicker.map(|(id, _)| *id).chain([own]).collect();
        drop(followers);

        if !is_quorum(voters, &quicker) {
            self.timer.record_round_trip(took);
        }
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

    pub fn commit_wait(&self) -> Duration {
        *self.commit_wait.lock()
    }

    pub fn set_commit_wait(&self, time: Duration) {
        *self.commit_wait.lock() = time;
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
    fn is_of(&self, leader: MemberId) -> bool {
        self.vote.is_some_and(|vote| vote.leader_id.voted_for == leader)
    }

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

    #[tokio::test(start_paused = true)]
    async fn a_slow_follower_extends_the_timeout_only_if_the_quorum_needs_it() {
        let timeout_with = async |quick: &[MemberId]| {
            let contact = leader_contact();
            let five = [BTreeSet::from([1, 2, 3, 4, 5])];
            for _ in 0..10 {
                let begun = Instant::now();
                while begun.elapsed() < Duration::from_millis(300) {
                    later(&contact).await;
                    quick.iter().for_each(|id| contact.note_round_trip(*id, Instant::now(), 1, &five));
                }
                contact.note_round_trip(5, begun, 1, &five);
            }
            contact.timer.timeout()
        };

        assert_eq!(timeout_with(&[2, 3]).await, Duration::from_millis(400));
        assert!(timeout_with(&[2]).await > Duration::from_millis(400));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_request_is_a_doubt_until_a_probe_or_another_leader_settles_it() {
        let contact = leader_contact();
        let vote = Vote::new_committed(3, 1);
        contact.note(&vote);
        contact.note_request(1);
        contact.note_response(2);
        assert!(!contact.doubts_leader());

        advance(Duration::from_secs(1)).await;
        assert!(contact.doubts_leader());
        contact.set_reach(vote, Reach::Responds);
        assert!(!contact.doubts_leader());

        contact.set_reach(vote, Reach::Replaceable);
        contact.note_heartbeat(&vote, false);
        assert_eq!(contact.replaceable(), Some(vote), "heartbeats prove nothing");

        contact.note(&Vote::new_committed(4, 2));
        assert!(!contact.set_reach(vote, Reach::Replaceable), "a late result");
        assert_eq!((contact.replaceable(), contact.check_progress()), (None, Ok(())));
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
