//! The public handle of a member. Each method delegates to one of its components.

use std::{io, sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::{runtime::Handle, sync::watch};
use tokio_util::sync::CancellationToken;
use xebec_proto::Latencies;
use xebec_store_core::{ClusterTime, Command, LeaseId};
use xebec_store_disk::Keyspace;
use xebec_store_log::DurationCounts;

use crate::{
    cluster::{
        members::ClusterMembers,
        reconfiguration::{MembershipChange, MembershipOutcome},
    },
    components::Components,
    error::{NoProgress, RequestFailure, StartError},
    inspect::{LoggedEntry, logged},
    metrics::{counts::Counts, traffic::PeerCounts},
    state::{feed::Feed, lessor::LeaseTtl},
    types::{MemberId, Outcome},
};

/// A running member. Clones share it.
#[derive(Clone)]
pub struct Member(pub(crate) Arc<Components>);

/// A member's Raft status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<MemberId>,
    /// Index of the last entry in the log.
    pub last_index: u64,
    /// Index of the last entry that is known to be committed.
    pub committed_index: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Why the member stopped on its own: a fatal Raft error, or its removal.
    pub failed: Option<String>,
}

impl Member {
    /// This member's ID.
    #[must_use]
    pub fn id(&self) -> MemberId {
        self.0.node.id()
    }

    /// The cluster ID.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.0.node.cluster_id()
    }

    /// The local keyspace.
    #[must_use]
    pub fn keyspace(&self) -> &Arc<Keyspace> {
        self.0.node.keyspace()
    }

    /// Recent events and the applied index.
    #[must_use]
    pub fn feed(&self) -> &Arc<Feed> {
        self.0.node.feed()
    }

    /// Raft's dedicated runtime, which also serves the peer port.
    #[must_use]
    pub fn raft_runtime(&self) -> &Handle {
        self.0.node.raft_runtime()
    }

    /// Subscribes to leader changes.
    #[must_use]
    pub fn leaders(&self) -> watch::Receiver<Option<MemberId>> {
        self.0.node.leaders()
    }

    /// Whether this member believes it is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.0.node.leads()
    }

    /// The term in which this member believes it is the leader.
    #[must_use]
    pub fn leads_in_term(&self) -> Option<u64> {
        self.0.node.leads_in_term()
    }

    /// Cancelled when the member stops, on request or because Raft failed.
    #[must_use]
    pub fn stopped(&self) -> &CancellationToken {
        self.0.node.stopped()
    }

    /// Counters of this member's work.
    #[must_use]
    pub fn counts(&self) -> &Counts {
        self.0.node.counts()
    }

    /// The membership as of the last applied entry.
    #[must_use]
    pub fn cluster_members(&self) -> Arc<ClusterMembers> {
        self.0.node.cluster_members()
    }

    /// Whether this member is a learner, which serves serializable reads only.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.0.node.is_learner()
    }

    /// Replicates a command and returns its outcome.
    ///
    /// # Errors
    /// [`RequestFailure`] documents for each variant whether the command may have been applied.
    pub async fn propose(&self, command: Command) -> Result<Outcome, RequestFailure> {
        self.0.proposer.propose(command).await
    }

    /// Waits until this member has applied every write acknowledged before the call. Uses ReadIndex, never a leader
    /// lease, so no clock is involved.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`], [`RequestFailure::Timeout`] and the like; nothing was changed.
    pub async fn linearizable(&self) -> Result<(), RequestFailure> {
        self.0.reads.linearizable().await
    }

    /// Checks what a linearizable read does not show: that writes get through. Without a leader it passes, since the read fails.
    ///
    /// # Errors
    /// Why they do not.
    pub fn check_progress(&self) -> Result<(), NoProgress> {
        if self.leaders().borrow().is_none() {
            return Ok(());
        }
        self.0.node.leader_contact().check_progress()
    }

    /// Renews a lease at the leader and returns its TTL in seconds; `None` if it does not exist.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`] if no leader was elected in time.
    pub async fn renew_lease(&self, id: LeaseId) -> Result<Option<i64>, RequestFailure> {
        self.0.leases.renew_lease(id).await
    }

    /// A lease's remaining TTL according to the leader; `None` if it does not exist.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`] if no leader was elected in time.
    pub async fn lease_ttl(&self, id: LeaseId) -> Result<Option<LeaseTtl>, RequestFailure> {
        self.0.leases.lease_ttl(id).await
    }

    /// Changes the membership. On return [`Self::cluster_members`] shows the change, unless this member removed itself.
    ///
    /// # Errors
    /// The outer error means that the cluster did not respond; the inner one that it rejected the change.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<MembershipOutcome, RequestFailure> {
        self.0.reconfigurator.change_membership(change).await
    }

    /// Transfers leadership to a reachable voter and waits until it leads. Writes wait during the transfer.
    ///
    /// # Errors
    /// [`RequestFailure::NotLeader`]; [`RequestFailure::UnknownMember`] if the target is not a voter;
    /// [`RequestFailure::Timeout`] if it is unreachable or another member was elected.
    pub async fn move_leader(&self, target: MemberId) -> Result<(), RequestFailure> {
        self.0.reconfigurator.move_leader(target).await
    }

    /// The best transfer target among the voters that have free disk space and satisfy `is_able`.
    #[must_use]
    pub fn successor_with_free_space(&self, is_able: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        self.0.reconfigurator.successor_with_free_space(is_able)
    }

    /// Bootstraps or joins the cluster, unless this member is already active. Waits for its peers as long as it takes;
    /// the peer port must be served meanwhile.
    ///
    /// # Errors
    /// [`StartError::Config`] if this member must not join.
    pub async fn enter(&self, is_new_cluster: bool) -> Result<(), StartError> {
        self.0.bootstrap.enter(is_new_cluster).await
    }

    /// Publishes this member's name, client URLs and incarnation, retrying until that succeeds or the member stops.
    pub async fn publish(&self, name: &str, client_urls: &[String]) {
        self.0.bootstrap.publish(name, client_urls).await;
    }

    /// Requests a keyspace flush and a Raft log purge, to free disk space.
    pub fn purge_log_soon(&self) {
        self.0.gc.purge_log_soon();
    }

    /// Removes all compacted versions now, for a physical compaction. Concurrent writes have priority.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if one step waited 30 s for the disk, or the disk's error. The compaction stays in
    /// effect, and the rest is removed in the background.
    pub async fn clean_keyspace_now(&self) -> io::Result<()> {
        self.0.gc.clean_keyspace_now().await
    }

    /// Traffic counters per peer since the start.
    #[must_use]
    pub fn peer_counts(&self) -> Vec<(MemberId, Arc<PeerCounts>)> {
        self.0.node.traffic().all().into_iter().filter(|(id, _)| *id != 0).collect()
    }

    /// The election timeout in effect.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.0.node.election_timeout()
    }

    /// This member's recent measurements.
    #[must_use]
    pub fn latencies(&self) -> Latencies {
        self.0.node.latencies()
    }

    /// Waits for the next turn of a periodic check, at which the member's other checks are due too.
    pub async fn poll_tick(&self, period: Duration) {
        self.0.node.timer().grid.tick(period).await;
    }

    /// On a leader, the time since it started or a peer returned, whichever was later; zero if it is alone.
    #[must_use]
    pub fn since_a_member_returned(&self) -> Duration {
        let in_contact = self.peer_counts().into_iter().filter(|(_, counts)| counts.is_in_contact());
        in_contact.map(|(_, counts)| counts.in_contact_for()).min().unwrap_or_default()
    }

    /// Latency histogram of keyspace commits.
    #[must_use]
    pub fn commits(&self) -> DurationCounts {
        self.0.node.machine().commits.counts()
    }

    /// Latency histogram of log writes, excluding fsync.
    #[must_use]
    pub fn log_writes(&self) -> DurationCounts {
        self.0.node.machine().log.writes()
    }

    /// Latency histogram of log fsyncs.
    #[must_use]
    pub fn log_fsyncs(&self) -> DurationCounts {
        self.0.node.machine().log.fsyncs()
    }

    /// Bytes of entries that were written to the log since the start.
    #[must_use]
    pub fn log_written_bytes(&self) -> u64 {
        self.0.node.machine().log.written_bytes()
    }

    /// Whether committed entries are waiting for disk space.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.0.node.machine().space_waiters.out_of_space_for().is_some()
    }

    /// Whether the keyspace still rejects writes although disk space has returned, so that only a restart helps.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.0.node.machine().space_waiters.is_stuck()
    }

    /// The cluster clock, if this member is the leader and has loaded its leases.
    #[must_use]
    pub fn cluster_now(&self) -> Option<ClusterTime> {
        self.0.node.lessor().now()
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.0.node.raft().metrics().borrow_watched().current_term
    }

    /// The current Raft status.
    #[must_use]
    pub fn status(&self) -> MemberStatus {
        let metrics = self.0.node.raft().metrics();
        let metrics = metrics.borrow_watched();
        MemberStatus {
            term: metrics.current_term,
            leader: *self.0.node.leaders().borrow(),
            last_index: metrics.last_log_index.unwrap_or(0),
            committed_index: metrics.local_committed.as_ref().map_or(0, |committed| committed.index),
            applied_index: *self.0.node.feed().applied().borrow(),
            is_learner: self.0.node.is_learner(),
            failed: self.0.removal.exit_signal.reason().or(metrics
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string)),
        }
    }

    /// Up to about 1 MiB of this member's log entries from index `from`, flushed or not. May block on the disk.
    ///
    /// # Errors
    /// The log's error, as text.
    pub fn logged(&self, from: u64) -> Result<Vec<LoggedEntry>, String> {
        logged(&self.0.node.machine().log, from)
    }

    /// Stops Raft and all background tasks. The log and the keyspace close when the last handle is dropped.
    pub async fn stop(&self) {
        self.0.node.stop().await;
    }
}
