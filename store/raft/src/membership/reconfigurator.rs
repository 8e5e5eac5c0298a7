//! Membership changes. Any member accepts them, and the leader applies them one at a time.
//!
//! The leader takes the lock, confirms its leadership, plans a step with the pure rules in `cluster::reconfiguration`,
//! and takes it. An append is conditional on the membership it was planned from; if another change is in the way, the
//! step is planned again. A request is sent again only if it certainly had no effect. A leader that is to be removed
//! transfers leadership first. A member added as a voter stays a Raft learner until it has caught up.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use openraft::{
    ChangeMembers, EntryPayload,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
    raft::Precondition,
};
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use crate::{
    cluster::{
        identity::member_id,
        members::ClusterMembers,
        reconfiguration::{LeaderView, MembershipChange, MembershipOutcome, ReconfigurationLimits, Step},
    },
    error::RequestFailure,
    membership::leader_transfer::transfer_leadership,
    node::{
        raft_node::RaftNode,
        retry::{REQUEST_TIMEOUT, is_untouched, limited, pause},
    },
    read::read_index::ReadIndex,
    types::MemberId,
    wire::{self, frame},
};

/// Election timeouts without a response after which a member counts as down.
const ACTIVE_ELECTION_TIMEOUTS: u32 = 3;
/// Interval at which the leader checks whether a pending voter has caught up.
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);
/// Pause before retrying a change while another is in progress.
const NOT_READY_PAUSE: Duration = Duration::from_millis(50);

/// Changes the membership and moves leadership, one change at a time.
#[derive(Clone)]
pub(crate) struct Reconfigurator {
    pub node: RaftNode,
    pub reads: ReadIndex,
    pub limits: ReconfigurationLimits,
    /// Held while the leader changes the membership.
    pub reconfiguring: Arc<tokio::sync::Mutex<()>>,
}

impl Reconfigurator {
    /// Changes the membership. On return the local member list shows the change, unless this member removed itself and
    /// so receives no more entries.
    ///
    /// # Errors
    /// The outer error means that the cluster did not respond; the inner one that it rejected the change.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<MembershipOutcome, RequestFailure> {
        let begun = Instant::now();
        let deadline = begun + REQUEST_TIMEOUT;
        let mut leaders = self.node.leaders();

        loop {
            let leader = *leaders.borrow_and_update();
            let answer = match leader {
                Some(leader) if leader == self.node.id() => self.change_membership_as_leader(&change).await,
                Some(leader) => self.change_membership_at(leader, &change, deadline).await,
                None => Err(RequestFailure::NotLeader),
            };

            match answer {
                Err(RequestFailure::NotLeader) if Instant::now() >= deadline => return Err(RequestFailure::NoLeader),
                Err(RequestFailure::NotLeader) => pause(&mut leaders, leader, deadline).await,
                Ok(Ok(id)) if change == MembershipChange::Remove(self.node.id()) => return Ok(Ok(id)),
                Ok(outcome) => {
                    // Catch up, so that the local member list shows the change.
                    self.reads.linearizable().await?;
                    return Ok(outcome);
                }
                Err(failure) => return Err(self.node.explain(failure, begun)),
            }
        }
    }

    async fn change_membership_at(
        &self,
        leader: MemberId,
        change: &MembershipChange,
        deadline: Instant,
    ) -> Result<MembershipOutcome, RequestFailure> {
        let malformed = |error: wire::WireError| RequestFailure::Malformed(error.to_string());
        let request = frame(change).map_err(malformed)?;
        let Some(mut client) = self.node.leader_client(leader) else {
            return Err(RequestFailure::NotLeader);
        };
        match timeout_at(deadline, client.change_membership(request)).await {
            Err(_) => Err(RequestFailure::Timeout),
            Ok(Ok(response)) => wire::decode(&response.into_inner().body).map_err(malformed),
            Ok(Err(status)) if is_untouched(&status) => Err(RequestFailure::NotLeader),
            Ok(Err(status)) if status.code() == Code::DeadlineExceeded => Err(RequestFailure::Timeout),
            Ok(Err(_)) => Err(RequestFailure::LeaderChanged),
        }
    }

    /// Validates and applies a change on the leader. [`RequestFailure::NotLeader`] means that it had no effect.
    pub async fn change_membership_as_leader(
        &self,
        change: &MembershipChange,
    ) -> Result<MembershipOutcome, RequestFailure> {
        let outcome = self.decide_and_change(change).await;
        if matches!(change, MembershipChange::Promote(_)) {
            self.node.counts().promotions.note(&outcome);
        }
        outcome
    }

    async fn decide_and_change(&self, change: &MembershipChange) -> Result<MembershipOutcome, RequestFailure> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let _turn = self.reconfiguring.lock().await;

        loop {
            // Decide on the latest committed membership. The append is conditional on it being unchanged.
            self.reads.confirm_leadership().await.map_err(|failure| match failure {
                RequestFailure::NoLeader => RequestFailure::NotLeader,
                failure => failure,
            })?;

            let cluster_members = self.node.cluster_members();
            let fresh_id = fresh_id(&cluster_members, change);
            let plan = self.leader_view(&cluster_members).plan(change, fresh_id);
            let (id, step) = match plan {
                Ok(plan) => plan,
                Err(refusal) => return Ok(Err(refusal)),
            };

            match self.take_step(&cluster_members, step).await? {
                Taken::Done => return Ok(Ok(id)),
                Taken::NotReady if Instant::now() >= deadline => return Err(RequestFailure::Timeout),
                Taken::NotReady => tokio::time::sleep(NOT_READY_PAUSE).await,
            }
        }
    }

    async fn take_step(&self, cluster_members: &ClusterMembers, step: Step) -> Result<Taken, RequestFailure> {
        let unchanged =
            [Precondition::LastMembershipLogId { last_membership_log_id: *cluster_members.membership.log_id() }];
        let deadline = Instant::now() + REQUEST_TIMEOUT;

        tracing::info!(step = step.to_string(), "changing membership");
        let written = match step {
            Step::TransferLeadership(target) => {
                transfer_leadership(&self.node, target).await?;
                return Err(RequestFailure::NotLeader);
            }
            Step::Append(membership) => {
                timeout_at(deadline, self.node.raft().append_membership(membership, EntryPayload::Blank, unchanged))
                    .await
            }
            Step::SetNode(id, node) => {
                let nodes = ChangeMembers::SetNodes([(id, node)].into());
                timeout_at(deadline, self.node.raft().change_membership(nodes, true)).await
            }
        };

        match written {
            Err(_) => Err(RequestFailure::Timeout),
            Ok(Ok(_)) => Ok(Taken::Done),
            Ok(Err(RaftError::Fatal(_))) => Err(RequestFailure::Stopped),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(RequestFailure::NotLeader),
            Ok(Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) => Err(RequestFailure::LeaderChanged),
            Ok(Err(RaftError::APIError(error))) => {
                // Rejected before the append: an earlier change is uncommitted, or another came in between.
                tracing::debug!(%error, "membership change deferred: another is in progress");
                Ok(Taken::NotReady)
            }
        }
    }

    /// The leader's current view of its followers.
    pub fn leader_view<'a>(&self, cluster_members: &'a ClusterMembers) -> LeaderView<'a> {
        let active_within = self.node.election_timeout() * ACTIVE_ELECTION_TIMEOUTS;
        let metrics = self.node.raft().metrics();
        let metrics = metrics.borrow_watched();

        let answered = metrics.heartbeat.iter().flatten().filter_map(|(id, at)| {
            use openraft::Instant as _;
            (*at).filter(|at| at.into_inner().elapsed() < active_within).map(|_| *id)
        });
        let active: BTreeSet<_> = answered.chain([self.node.id()]).collect();

        let is_steady = |id: &MemberId| {
            *id == self.node.id() || self.node.traffic().with(*id).in_contact_for() >= self.limits.contact_min
        };
        let matched = metrics.replication.iter().flatten().map(|(id, at)| (*id, at.map_or(0, |at| at.index)));

        LeaderView {
            cluster_members,
            leader: self.node.id(),
            steady: active.iter().copied().filter(is_steady).collect(),
            active,
            matched: matched.collect(),
            last_index: metrics.last_log_index.unwrap_or(0),
            limits: self.limits,
        }
    }

    /// Promotes pending voters that have caught up, while this member is the leader.
    pub async fn settle_voters(self) {
        loop {
            self.node.timer().grid.tick(SETTLE_INTERVAL).await;
            let is_ready = |cluster_members: &ClusterMembers| self.leader_view(cluster_members).settle().is_some();
            if !self.node.leads() || !is_ready(&self.node.cluster_members()) {
                continue;
            }

            let _turn = self.reconfiguring.lock().await;
            if self.reads.confirm_leadership().await.is_err() {
                continue;
            }

            let cluster_members = self.node.cluster_members();
            let Some((id, step)) = self.leader_view(&cluster_members).settle() else {
                continue;
            };

            match self.take_step(&cluster_members, step).await {
                Ok(Taken::Done) => {
                    tracing::info!(member = format!("{id:x}"), "new member caught up and became a voter")
                }
                Ok(Taken::NotReady) => {}
                Err(error) => {
                    tracing::warn!(member = format!("{id:x}"), %error, "failed to make the new member a voter; retrying")
                }
            }
        }
    }

    /// Transfers leadership and waits until the target leads. The target must be a reachable voter, because writes wait
    /// during the transfer.
    ///
    /// # Errors
    /// [`RequestFailure::NotLeader`]; [`RequestFailure::UnknownMember`] if the target is not a voter;
    /// [`RequestFailure::Timeout`] if it is unreachable or another member was elected.
    pub async fn move_leader(&self, target: MemberId) -> Result<(), RequestFailure> {
        if !self.node.leads() {
            return Err(RequestFailure::NotLeader);
        }

        let cluster_members = self.node.cluster_members();
        if !cluster_members.is_raft_voter(target) {
            return Err(RequestFailure::UnknownMember(target));
        }
        if target == self.node.id() {
            return Ok(());
        }

        let _turn = limited(REQUEST_TIMEOUT, self.reconfiguring.lock()).await?;
        if !self.leader_view(&cluster_members).active.contains(&target) {
            return Err(RequestFailure::Timeout);
        }

        transfer_leadership(&self.node, target).await?;
        let mut leaders = self.node.leaders();
        match limited(REQUEST_TIMEOUT, leaders.wait_for(|leader| *leader == Some(target))).await? {
            Ok(_) => Ok(()),
            Err(_) => Err(RequestFailure::Stopped),
        }
    }

    /// The transfer target of a leader with a nearly full or corrupt disk, among the members that satisfy `is_able`.
    pub fn successor_with_free_space(&self, is_able: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        self.leader_view(&self.node.cluster_members()).successor_with_free_space(is_able)
    }
}

/// Whether a step was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Taken {
    Done,
    NotReady,
}

/// An ID that was never used, from the URLs and a random salt where etcd uses the time.
fn fresh_id(cluster_members: &ClusterMembers, change: &MembershipChange) -> MemberId {
    let MembershipChange::Add { peer_urls, .. } = change else {
        return 0;
    };
    use std::hash::{BuildHasher, RandomState};
    let mut salt = RandomState::new().hash_one(peer_urls);
    loop {
        let id = member_id(peer_urls, &salt.to_string());
        if cluster_members.member(id).is_none() && !cluster_members.is_removed(id) {
            return id;
        }
        salt = salt.wrapping_add(1);
    }
}
