//! Whether a member is in touch with whom it needs: a leader with its followers, a follower with its leader.

use std::time::Duration;

use openraft::{Instant as _, alias::SerdeInstantOf, metrics::RaftServerMetrics};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    node::timeout_cause::PastLeaders,
    types::{MemberId, TypeConfig, Vote},
};

/// A follower has lost its leader when it has not heard of it for so many election timeouts: by then it has tried to be
/// elected itself, at the latest (etcd's followers wait for one to two). openraft goes on naming the leader while its
/// pre-votes fail.
pub(crate) const SILENT_ELECTION_TIMEOUTS: u32 = 2;

/// Which leader a follower has heard of, when, and whether its process is gone since; and who has led before.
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

    /// Who has led as this member saw it.
    pub fn past_leaders(&self) -> PastLeaders {
        *self.past.lock()
    }

    /// Notes that another leads from now on, or nobody, as member `own` sees it.
    pub fn note_leader(&self, leader: Option<MemberId>, own: MemberId) {
        self.past.lock().note(leader, own, Instant::now());
    }

    /// Notes that the process of `leader` is gone, unless somebody else was heard of last.
    pub fn count_as_gone(&self, leader: MemberId) -> bool {
        let mut last = self.last.lock();
        last.is_gone = last.leader == Some(leader);
        last.is_gone
    }

    /// The leader that was heard of last, if its process is gone.
    pub fn gone(&self) -> Option<MemberId> {
        let last = self.last.lock();
        last.leader.filter(|_| last.is_gone)
    }

    /// Notes that the leader of this vote sends entries, heartbeats or a snapshot.
    pub fn note(&self, vote: &Vote) {
        self.note_at(vote.leader_id.voted_for, Instant::now());
    }

    fn note_at(&self, leader: MemberId, now: Instant) {
        *self.last.lock() = Last { leader: Some(leader), at: now, is_gone: false };
    }

    /// How long `leader` has been silent. A leader of which nothing was heard yet, such as the one that a restarted member
    /// remembers, has been silent since the last that was.
    fn silent_for(&self, leader: MemberId, now: Instant) -> Duration {
        let mut last = self.last.lock();
        if last.leader != Some(leader) && last.leader.is_some() {
            // Elected since; whoever counts the votes is soon heard.
            *last = Last { leader: Some(leader), at: now, is_gone: false };
        }
        now.saturating_duration_since(last.at)
    }
}

/// Who leads, as far as `own` can tell. openraft's leader goes on when its followers are silent; here it counts as no leader
/// after `election_timeout`, so that clients turn to others (etcd's check-quorum). A follower counts its leader as lost
/// after [`SILENT_ELECTION_TIMEOUTS`]. `last_quorum_acked` is a leader's, as openraft has it.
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
    // Nobody has answered a leader that has just been elected, and nobody ever will if the network broke then.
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
    fn silence_counts_from_the_last_that_was_heard_and_anew_with_a_new_leader() {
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
    fn a_leader_is_gone_until_it_or_another_is_heard() {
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
