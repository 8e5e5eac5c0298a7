//! The pure rules of membership changes (etcd `server/etcdserver/server.go` and `api/membership/cluster.go`).
//!
//! Unlike in etcd, a member added as a voter stays a Raft learner until it runs and has caught up; the leader then
//! promotes it. The quorum is unchanged until then, so adding a member that never starts is harmless. In etcd that can
//! cost the quorum, for example a second member with a wrong URL.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use openraft::Membership;
use serde::{Deserialize, Serialize};

use crate::{
    cluster::members::{ClusterMembers, MemberInfo},
    types::{MemberId, MemberNode},
};

/// A learner may be promoted when it has this share of the leader's log (etcd `readyPercentThreshold`).
const READY_PERCENT: u64 = 90;
/// Maximum lag, in entries, at which a pending voter is promoted.
const VOTER_LAG_ENTRIES_MAX: u64 = 1_000;
/// Maximum lag, in entries, of the target of a leader transfer for lack of disk space.
const SUCCESSOR_LAG_ENTRIES_MAX: u64 = 64;

/// A requested membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChange {
    /// Add a member.
    Add {
        /// Its peer URLs.
        peer_urls: Vec<String>,
        /// Whether it is a learner.
        is_learner: bool,
    },
    /// Remove a member permanently.
    Remove(MemberId),
    /// Change a member's peer URLs.
    Update {
        /// The member.
        id: MemberId,
        /// Its new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Promote a learner to voter.
    Promote(MemberId),
}

/// Why a membership change is rejected, with etcd's texts, which clients match (etcd `api/v3rpc/rpctypes/error.go`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MembershipRefusal {
    /// `ErrGRPCMemberExist`, FailedPrecondition.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// `ErrGRPCPeerURLExist`, FailedPrecondition.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// `ErrMemberNotEnoughStarted`, Unknown.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// `ErrGRPCMemberBadURLs`, InvalidArgument.
    #[error("etcdserver: given member URLs are invalid")]
    BadUrls,
    /// `ErrGRPCMemberNotFound`, NotFound.
    #[error("etcdserver: member not found")]
    NotFound,
    /// `ErrGRPCMemberNotLearner`, FailedPrecondition.
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    /// `ErrGRPCLearnerNotReady`, FailedPrecondition.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// `ErrGRPCTooManyLearners`, FailedPrecondition.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// `ErrGRPCUnhealthy`, Unavailable.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
}

/// The ID of the changed member, or why the change was rejected.
pub type MembershipOutcome = Result<MemberId, MembershipRefusal>;

/// The configurable limits on membership changes.
#[derive(Debug, Clone, Copy)]
pub struct ReconfigurationLimits {
    /// Reject changes that would cost the quorum (etcd `--strict-reconfig-check`).
    pub is_strict: bool,
    /// How long members must have been in contact to count for the strict check (etcd `HealthInterval`).
    pub contact_min: Duration,
    /// Maximum number of learners (etcd `--max-learners`).
    pub learners_max: usize,
}

/// The leader's view of its followers, as input to a decision.
#[derive(Debug)]
pub(crate) struct LeaderView<'a> {
    pub cluster_members: &'a ClusterMembers,
    pub leader: MemberId,
    /// Members that recently responded to the leader, including itself.
    pub active: BTreeSet<MemberId>,
    /// The active members that have been connected for at least `contact_min`.
    pub steady: BTreeSet<MemberId>,
    /// How far each member's log matches the leader's.
    pub matched: BTreeMap<MemberId, u64>,
    pub last_index: u64,
    pub limits: ReconfigurationLimits,
}

/// The next step of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Append this membership, which differs from the current one in at most one voter.
    Append(Membership<MemberId, MemberNode>),
    /// Replace a member's node data.
    SetNode(MemberId, MemberNode),
    /// The leader is being removed: transfer leadership to this member and retry there.
    TransferLeadership(MemberId),
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append(membership) => {
                let members: Vec<String> =
                    membership.nodes().map(|(id, node)| format!("{id:x} ({})", node.peer_urls.join(","))).collect();
                let voters: Vec<String> = membership.voter_ids().map(|id| format!("{id:x}")).collect();
                write!(formatter, "set members to {} with voters {}", members.join(", "), voters.join(", "))
            }
            Self::SetNode(id, node) => write!(formatter, "update member {id:x} ({})", node.peer_urls.join(",")),
            Self::TransferLeadership(id) => write!(formatter, "transfer leadership to {id:x}"),
        }
    }
}

impl LeaderView<'_> {
    /// Decides a client's request; `fresh_id` is for a new member.
    pub fn plan(&self, change: &MembershipChange, fresh_id: MemberId) -> Result<(MemberId, Step), MembershipRefusal> {
        match change {
            MembershipChange::Add { peer_urls, is_learner } => {
                Ok((fresh_id, self.add(fresh_id, peer_urls, *is_learner)?))
            }
            MembershipChange::Remove(id) => Ok((*id, self.remove(*id)?)),
            MembershipChange::Update { id, peer_urls } => Ok((*id, self.update(*id, peer_urls)?)),
            MembershipChange::Promote(id) => Ok((*id, self.promote(*id)?)),
        }
    }

    /// The step that promotes a pending voter that is active and has caught up.
    pub fn settle(&self) -> Option<(MemberId, Step)> {
        let membership = self.cluster_members.membership.membership();
        let ready = |id: &MemberId| {
            self.active.contains(id)
                && self.matched(*id) + VOTER_LAG_ENTRIES_MAX >= self.last_index
                && self.matched(*id) > 0
        };
        let waiting = membership
            .nodes()
            .find(|(id, node)| node.is_voter_to_be && !self.cluster_members.is_raft_voter(**id) && ready(id))?;
        let id = *waiting.0;
        Some((id, self.with_voter(id)?))
    }

    /// The transfer target of a leader that is being removed: the active voter with the longest log.
    pub fn successor(&self) -> Option<MemberId> {
        self.longest_log(|_| true)
    }

    /// The transfer target of a leader whose disk is nearly full: a caught-up voter with free space. This transfer is
    /// not urgent, and a lagging target would lose the election and leave the cluster leaderless for a while.
    pub fn successor_with_free_space(&self, is_able: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        self.longest_log(|id| {
            is_able(id)
                && !self.cluster_members.is_low_on_space(id)
                && self.matched(id) + SUCCESSOR_LAG_ENTRIES_MAX >= self.last_index
        })
    }

    /// The transfer target of a leader whose disk is stalled. One without free space is the last resort.
    pub fn stall_successor(&self, is_able: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        self.successor_with_free_space(&is_able).or_else(|| self.longest_log(is_able))
    }

    /// The active, eligible voter with the longest log, other than the leader.
    fn longest_log(&self, is_able: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let is_candidate = |id: &MemberId| *id != self.leader && self.active.contains(id) && is_able(*id);
        let voters = self.cluster_members.membership.membership().voter_ids().filter(is_candidate);
        voters.max_by_key(|id| (self.matched(*id), *id))
    }

    fn matched(&self, id: MemberId) -> u64 {
        self.matched.get(&id).copied().unwrap_or(0)
    }

    fn voting(&self) -> impl Iterator<Item = &MemberInfo> {
        self.cluster_members.members().iter().filter(|member| !member.is_learner)
    }

    fn add(&self, id: MemberId, peer_urls: &[String], is_learner: bool) -> Result<Step, MembershipRefusal> {
        check_peer_urls(peer_urls)?;
        if self.limits.is_strict {
            if !is_learner && !self.may_have_voter(0) {
                return Err(MembershipRefusal::NotEnoughStarted);
            }
            // etcd `isConnectedToQuorumAfterAddingNewMemberSince`: the new member counts as down, unless the cluster
            // has one member.
            let voting = self.voting().count();
            if voting > 1 && self.steady_voting() < quorum(voting + 1) {
                return Err(MembershipRefusal::Unhealthy);
            }
        }

        if self.cluster_members.member(id).is_some() || self.cluster_members.is_removed(id) {
            return Err(MembershipRefusal::MemberExists);
        }
        self.check_unclaimed(id, peer_urls)?;

        let learners = self.cluster_members.members().iter().filter(|member| member.is_learner).count();
        if is_learner && learners >= self.limits.learners_max {
            return Err(MembershipRefusal::TooManyLearners);
        }

        let peer_urls = sorted(peer_urls);
        let mut nodes = self.nodes();
        nodes.insert(id, MemberNode { name: String::new(), peer_urls, is_voter_to_be: !is_learner });
        self.membership(self.voters(), nodes)
    }

    /// Whether enough members have started for one more voter, of which `started` count as started
    /// (etcd `IsReadyToAddVotingMember`, `IsReadyToPromoteMember`).
    fn may_have_voter(&self, started: usize) -> bool {
        let members = self.voting().count() + 1;
        let started = self.voting().filter(|member| member.is_started()).count() + started;
        // A cluster of one may grow though the second has not started.
        (started == 1 && members == 2) || started >= quorum(members)
    }

    /// Number of voters that have been connected long enough.
    fn steady_voting(&self) -> usize {
        self.voting().filter(|member| self.steady.contains(&member.id)).count()
    }

    fn remove(&self, id: MemberId) -> Result<Step, MembershipRefusal> {
        let member = self.cluster_members.member(id).ok_or(MembershipRefusal::NotFound)?;
        if self.limits.is_strict && !member.is_learner {
            self.check_removal(id)?;
        }
        if id == self.leader {
            return self.successor().map(Step::TransferLeadership).ok_or(MembershipRefusal::Unhealthy);
        }
        let mut voters = self.voters();
        let mut nodes = self.nodes();
        voters.remove(&id);
        nodes.remove(&id);
        self.membership(voters, nodes)
    }

    /// etcd `IsReadyToRemoveVotingMember` and `mayRemoveMember`.
    fn check_removal(&self, id: MemberId) -> Result<(), MembershipRefusal> {
        let rest = self.voting().filter(|member| member.id != id).count();
        let started = self.voting().filter(|member| member.id != id && member.is_started()).count();
        if started < quorum(rest) {
            return Err(MembershipRefusal::NotEnoughStarted);
        }
        if !self.active.contains(&id) {
            // The member is down, so the quorum already does without it.
            return Ok(());
        }
        if self.steady_voting().saturating_sub(1) < quorum(rest) {
            return Err(MembershipRefusal::Unhealthy);
        }
        Ok(())
    }

    fn update(&self, id: MemberId, peer_urls: &[String]) -> Result<Step, MembershipRefusal> {
        let node = self.cluster_members.node(id).ok_or(MembershipRefusal::NotFound)?;
        check_peer_urls(peer_urls)?;
        self.check_unclaimed(id, peer_urls)?;
        Ok(Step::SetNode(id, MemberNode { peer_urls: sorted(peer_urls), ..node.clone() }))
    }

    fn promote(&self, id: MemberId) -> Result<Step, MembershipRefusal> {
        let member = self.cluster_members.member(id).ok_or(MembershipRefusal::NotFound)?;
        if !member.is_learner {
            return Err(MembershipRefusal::NotLearner);
        }
        // An unreachable learner would endanger the quorum as a voter, however much of the log it has.
        let is_ready = self.matched(id) > 0 && self.matched(id) * 100 >= self.last_index * READY_PERCENT;
        if !is_ready || !self.active.contains(&id) {
            return Err(MembershipRefusal::LearnerNotReady);
        }
        if self.limits.is_strict && !self.may_have_voter(1) {
            return Err(MembershipRefusal::NotEnoughStarted);
        }
        self.with_voter(id).ok_or(MembershipRefusal::Unhealthy)
    }

    fn check_unclaimed(&self, id: MemberId, peer_urls: &[String]) -> Result<(), MembershipRefusal> {
        let mut others = self.cluster_members.members().iter().filter(|member| member.id != id);
        if others.any(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            return Err(MembershipRefusal::PeerUrlExists);
        }
        Ok(())
    }

    fn voters(&self) -> BTreeSet<MemberId> {
        self.cluster_members.membership.membership().voter_ids().collect()
    }

    fn nodes(&self) -> BTreeMap<MemberId, MemberNode> {
        self.cluster_members.membership.membership().nodes().map(|(id, node)| (*id, node.clone())).collect()
    }

    fn with_voter(&self, id: MemberId) -> Option<Step> {
        let mut voters = self.voters();
        voters.insert(id);
        self.membership(voters, self.nodes()).ok()
    }

    fn membership(
        &self,
        voters: BTreeSet<MemberId>,
        nodes: BTreeMap<MemberId, MemberNode>,
    ) -> Result<Step, MembershipRefusal> {
        // Fails if no voter is left, which the strict check rejects earlier if it is enabled.
        Membership::new(vec![voters], nodes).map(Step::Append).map_err(|_| MembershipRefusal::NotEnoughStarted)
    }
}

fn check_peer_urls(urls: &[String]) -> Result<(), MembershipRefusal> {
    if are_peer_urls(urls) { Ok(()) } else { Err(MembershipRefusal::BadUrls) }
}

fn quorum(members: usize) -> usize {
    members / 2 + 1
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

/// Whether these are valid peer URLs for etcd: `http` or `https` with host and port and no path, or a Unix socket (etcd
/// `client/pkg/types/urls.go`).
#[must_use]
pub fn are_peer_urls(urls: &[String]) -> bool {
    let is_peer_url = |url: &String| {
        if let Some(path) = url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://")) {
            return !path.is_empty();
        }
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        let Some((host, port)) = rest.and_then(|rest| rest.rsplit_once(':')) else {
            return false;
        };
        let is_plain = |text: &str| !text.is_empty() && !text.contains(['/', '?', '#', '@', ' ']);
        is_plain(host) && port.parse::<u16>().is_ok_and(|port| port != 0)
    };
    !urls.is_empty() && urls.iter().all(is_peer_url)
}

#[cfg(test)]
impl<'a> LeaderView<'a> {
    /// Member 1 leads, with a thousand entries.
    pub fn example(cluster_members: &'a ClusterMembers, active: &[MemberId], matched: &[(MemberId, u64)]) -> Self {
        let active: BTreeSet<MemberId> = active.iter().copied().collect();
        LeaderView {
            cluster_members,
            leader: 1,
            steady: active.clone(),
            active,
            matched: matched.iter().copied().collect(),
            last_index: 1_000,
            limits: ReconfigurationLimits { is_strict: false, contact_min: Duration::ZERO, learners_max: 1 },
        }
    }
}

#[cfg(test)]
mod tests {
    use xebec_store_core::LogPosition;
    use xebec_store_disk::{Keyspace, Options};

    use super::*;
    use crate::{types::StoredMembership, wire};

    /// Member 1 votes, member 2 is a learner.
    fn cluster_members() -> ClusterMembers {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = Keyspace::open(dir.path(), Options::default()).unwrap();
        let nodes = BTreeMap::from([(1, MemberNode::default()), (2, MemberNode::default())]);
        let membership = StoredMembership::new(None, Membership::new(vec![BTreeSet::from([1])], nodes).unwrap());
        let position = LogPosition { term: 1, node: 0, index: 1 };
        keyspace.commit(position, Some(&wire::encode(&membership).unwrap()), &[]).unwrap();
        ClusterMembers::read(&keyspace.view()).unwrap()
    }

    #[test]
    fn a_learner_is_promoted_with_nine_tenths_of_the_leaders_log() {
        let cluster_members = cluster_members();
        let promote = |matched: u64, active: &[MemberId]| {
            LeaderView::example(&cluster_members, active, &[(2, matched)]).plan(&MembershipChange::Promote(2), 0)
        };
        assert_eq!(promote(899, &[1, 2]), Err(MembershipRefusal::LearnerNotReady));
        let promoted = promote(900, &[1, 2]);
        let Ok((2, Step::Append(membership))) = &promoted else { panic!("{promoted:?}") };
        assert_eq!(membership.voter_ids().collect::<BTreeSet<_>>(), BTreeSet::from([1, 2]));
        assert_eq!(promote(1_000, &[1]), Err(MembershipRefusal::LearnerNotReady), "it does not answer");
    }
}
