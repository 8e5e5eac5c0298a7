//! The probable cause of a request timeout, classified as in etcd (`server/etcdserver/server.go`,
//! `parseProposeCtxErr`): previous leader failure, lost connection, or unknown.
//!
//! A follower hears only from its leader, so unlike in etcd it cannot tell how long it has been connected to a newly
//! elected one. It reports a lost connection only if it had lost this same leader or cannot dial it.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use crate::{cluster::quorum::is_quorum, error::RequestFailure, types::MemberId};

/// The previous leader may have been lost this many election timeouts before an election.
const LOST_ELECTION_TIMEOUTS: u32 = 2;

/// The recent leader history.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PastLeaders {
    last: Option<MemberId>,
    /// When this member was elected for the last time.
    elected_at: Option<Instant>,
    /// When the last leader came back, if this member had lost it and followed no other since.
    back_at: Option<Instant>,
}

impl PastLeaders {
    /// Records a leader change at `now`, as member `own` sees it.
    pub fn note(&mut self, leader: Option<MemberId>, own: MemberId, now: Instant) {
        let Some(leader) = leader else { return };
        if leader == own {
            self.elected_at = Some(now);
        }
        self.back_at = (self.last == Some(leader)).then_some(now);
        self.last = Some(leader);
    }
}

/// The state at the time of a timeout.
#[derive(Debug)]
pub(crate) struct TimeoutContext {
    pub begun: Instant,
    pub election_timeout: Duration,
    pub own: MemberId,
    /// The current leader.
    pub leader: Option<MemberId>,
    pub past: PastLeaders,
    pub voters: Vec<BTreeSet<MemberId>>,
    /// Members that have been active since the request started, including this one. Only a leader knows this.
    pub steady: BTreeSet<MemberId>,
}

impl TimeoutContext {
    pub fn failure(&self) -> RequestFailure {
        let elected_after = self.past.elected_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(self.begun));
        if !elected_after.is_zero() && elected_after < self.election_timeout * LOST_ELECTION_TIMEOUTS {
            return RequestFailure::TimeoutDueToLeaderFail;
        }
        let was_connected = match self.leader {
            // The cause may be the network or the other members. etcd does not say either.
            None => true,
            Some(leader) if leader == self.own => is_quorum(&self.voters, &self.steady),
            Some(_) => self.past.back_at.is_none_or(|at| at < self.begun),
        };
        if was_connected { RequestFailure::Timeout } else { RequestFailure::TimeoutDueToConnectionLost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

    /// The error of member 1 of three, given the leaders by the second they took over and a request that started at
    /// `begun`.
    fn answer(leaders: &[(u64, Option<MemberId>)], begun: f64, steady: &[MemberId]) -> String {
        let start = Instant::now();
        let mut past = PastLeaders::default();
        leaders.iter().for_each(|(second, leader)| past.note(*leader, 1, start + Duration::from_secs(*second)));
        let overdue = TimeoutContext {
            begun: start + Duration::from_secs_f64(begun),
            election_timeout: ELECTION_TIMEOUT,
            own: 1,
            leader: leaders.last().and_then(|(_, leader)| *leader),
            past,
            voters: vec![[1, 2, 3].into()],
            steady: steady.iter().copied().collect(),
        };
        overdue.failure().to_string()
    }

    const UNKNOWN: &str = "request timed out";
    const LEADER_FAILED: &str = "request timed out, possibly due to previous leader failure";
    const CONNECTION_LOST: &str = "request timed out, possibly due to connection lost";

    #[test]
    fn a_member_elected_soon_after_the_request_reports_a_leader_failure() {
        let elected = |begun| answer(&[(0, Some(2)), (4, None), (5, Some(1))], begun, &[1, 2, 3]);
        assert_eq!([3.0, 3.5, 4.5, 5.0].map(elected), [UNKNOWN, LEADER_FAILED, LEADER_FAILED, UNKNOWN]);
        let followed = answer(&[(0, Some(2)), (4, None), (5, Some(3))], 4.5, &[1]);
        assert_eq!(followed, UNKNOWN, "etcd's followers do not, either");
    }

    #[test]
    fn a_leader_without_a_connected_quorum_reports_a_lost_connection() {
        let leading = |steady: &[MemberId]| answer(&[(0, Some(1))], 9.0, steady);
        assert_eq!(leading(&[1, 3]), UNKNOWN);
        assert_eq!(leading(&[1]), CONNECTION_LOST);
    }

    #[test]
    fn a_follower_that_lost_its_leader_reports_a_lost_connection() {
        let following = |begun| answer(&[(0, Some(2)), (4, None), (9, Some(2))], begun, &[1]);
        assert_eq!([3.0, 8.5, 9.5].map(following), [CONNECTION_LOST, CONNECTION_LOST, UNKNOWN]);
        assert_eq!(answer(&[(0, Some(2)), (4, None)], 3.0, &[1]), UNKNOWN, "nobody leads");
    }
}
