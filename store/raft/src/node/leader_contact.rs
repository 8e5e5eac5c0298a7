//! Leader liveness: a leader's contact with a quorum, and a follower's with its leader.

use std::time::Duration;

use openraft::{Instant as _, alias::SerdeInstantOf, metrics::RaftServerMetrics};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    node::timeout_cause::PastLeaders,
    types::{MemberId, TypeConfig, Vote},
};

/// Election timeouts of silence after which a follower considers its leader lost. By then it has campaigned (etcd's
/// followers wait one to two), but openraft keeps reporting the leader while pre-votes fail.
pub(crate) const SILENT_ELECTION_TIMEOUTS: u32 = 2;

/// The last leader heard from, when, and whether it has since been found dead; and the previous leaders.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    last: Mutex<Last>,
    past: Mutex<PastLeaders>,
}

#[derive(Debug)]
struct Last {
    leader: Option<MemberId>,
    at: Instant,
    is_gone: bool,
}

impl LeaderContact {
    pub fn new() -> Self {
        let last = Last { leader: None, at: Instant::now(), is_gone: false };
        Self { last: Mutex::new(last), past: Mutex::default() }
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
        last.is_gone = last.leader == Some(leader);
        last.is_gone
    }

    /// The last leader heard from, if it is dead.
    pub fn gone(&self) -> Option<MemberId> {
        let last = self.last.lock();
        last.leader.filter(|_| last.is_gone)
    }

    /// Records a message from this vote's leader.
    pub fn note(&self, vote: &Vote) {
        self.note_at(vote.leader_id.voted_for, Instant::now());
    }

    fn note_at(&self, leader: MemberId, now: Instant) {
        *self.last.lock() = Last { leader: Some(leader), at: now, is_gone: false };
    }

    /// How long `leader` has been silent. For one never heard from, such as the leader that a restarted member
    /// remembers, this counts from the last message of any leader or the start.
    fn silent_for(&self, leader: MemberId, now: Instant) -> Duration {
        let mut last = self.last.lock();
        if last.leader != Some(leader) && last.leader.is_some() {
            // A newly elected leader; its first message will arrive shortly.
            *last = Last { leader: Some(leader), at: now, is_gone: false };
        }
        now.saturating_duration_since(last.at)
    }
}

/// The leader, if `own` can reach it. openraft's leader keeps its role when its followers are silent; here it reports
/// no leader after `election_timeout`, so that clients go elsewhere (etcd's CheckQuorum). A follower reports none after
/// [`SILENT_ELECTION_TIMEOUTS`]. `last_quorum_acked` is openraft's metric.
pub(crate) fn reachable_leader(
    metrics: &RaftServerMetrics<TypeConfig>,
    last_quorum_acked: Option<SerdeInstantOf<TypeConfig>>,
    own: MemberId,
    election_timeout: Duration,
    leader_contact: &LeaderContact,
) -> Option<MemberId> {
    let leader = metrics.current_leader?;
    if leader != own {
        return (leader_contact.silent_for(leader, Instant::now()) <= election_timeout * SILENT_ELECTION_TIMEOUTS)
            .then_some(leader);
    }
    if metrics.membership_config.membership().voter_ids().all(|voter| voter == own) {
        return Some(leader);
    }
    // A new leader has no acknowledgement yet, and never gets one if the network failed right then.
    let silent = match &last_quorum_acked {
        Some(acked) => acked.elapsed(),
        None => leader_contact.silent_for(own, Instant::now()),
    };
    (silent <= election_timeout).then_some(leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_measured_from_the_last_message_and_restarts_with_a_new_leader() {
        let leader_contact = LeaderContact::new();
        let begun = leader_contact.last.lock().at;
        let at = |seconds| begun + Duration::from_secs(seconds);
        assert_eq!(leader_contact.silent_for(1, at(3)), Duration::from_secs(3), "remembered, never heard");
        leader_contact.note_at(1, at(3));
        assert_eq!(leader_contact.silent_for(1, at(5)), Duration::from_secs(2));
        assert_eq!(leader_contact.silent_for(2, at(5)), Duration::ZERO, "just elected");
        assert_eq!(leader_contact.silent_for(2, at(6)), Duration::from_secs(1));
    }

    #[test]
    fn a_leader_stays_dead_until_a_leader_is_heard_from() {
        let leader_contact = LeaderContact::new();
        assert!(!leader_contact.count_as_gone(1), "never heard");
        leader_contact.note_at(1, Instant::now());
        assert!(!leader_contact.count_as_gone(2));
        assert_eq!(leader_contact.gone(), None);
        assert!(leader_contact.count_as_gone(1));
        assert_eq!(leader_contact.gone(), Some(1));
        leader_contact.note_at(1, Instant::now());
        assert_eq!(leader_contact.gone(), None);
    }
}
