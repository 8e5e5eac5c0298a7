//! The openraft instance with its storage and peers, and the current leader as this member sees it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use openraft::{Raft, ServerState, async_runtime::watch::WatchReceiver};
use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, Runtime},
    sync::watch,
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use xebec_proto::{Latencies, xebec::peer::v1::leader_client::LeaderClient};
use xebec_store_disk::Keyspace;

use crate::{
    cluster::members::ClusterMembers,
    error::RequestFailure,
    metrics::{counts::Counts, traffic::Traffic},
    node::{
        leader_contact::LeaderContact,
        retry::{REQUEST_TIMEOUT, limited, pause},
        timeout_cause::TimeoutContext,
    },
    state::{
        feed::Feed,
        lessor::Lessor,
        machine::{Machine, StateMachine},
    },
    timing::{ElectionTimer, Recent},
    transport::{
        channel::{Dialer, PeerChannel},
        peer_rpc::PeerRequest,
        peers::Peers,
    },
    types::{MemberId, MemberNode, TypeConfig, Vote},
    wire,
};

/// A running Raft node. Clones share it.
#[derive(Clone)]
pub(crate) struct RaftNode(pub Arc<NodeState>);

pub(crate) struct NodeState {
    pub id: MemberId,
    pub cluster_id: u64,
    pub raft: Raft<TypeConfig, StateMachine>,
    pub machine: Arc<Machine>,
    pub peers: Arc<Peers>,
    pub leader_contact: Arc<LeaderContact>,
    pub timer: Arc<ElectionTimer>,
    /// Recent syncs of the log.
    pub syncs: Mutex<Recent>,
    pub leaders: watch::Sender<Option<MemberId>>,
    /// The runtime that started the member, where callers await their responses.
    pub callers: Handle,
    pub handle: Handle,
    pub runtime: Mutex<Option<Runtime>>,
    pub stop: CancellationToken,
}

impl Drop for NodeState {
    fn drop(&mut self) {
        // A runtime must not be dropped inside another runtime.
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl RaftNode {
    /// This member's id.
    pub fn id(&self) -> MemberId {
        self.0.id
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.0.cluster_id
    }

    /// The local keyspace.
    pub fn keyspace(&self) -> &Arc<Keyspace> {
        &self.0.machine.keyspace
    }

    /// Recent events and the applied index.
    pub fn feed(&self) -> &Arc<Feed> {
        &self.0.machine.feed
    }

    /// Raft's dedicated runtime, which also serves the peer port.
    pub fn raft_runtime(&self) -> &Handle {
        &self.0.handle
    }

    /// Subscribes to leader changes.
    pub fn leaders(&self) -> watch::Receiver<Option<MemberId>> {
        self.0.leaders.subscribe()
    }

    /// Whether this member thinks it leads.
    pub fn leads(&self) -> bool {
        *self.0.leaders.borrow() == Some(self.0.id)
    }

    /// Cancelled when the member stops, by request or because Raft failed.
    pub fn stopped(&self) -> &CancellationToken {
        &self.0.stop
    }

    pub fn raft(&self) -> &Raft<TypeConfig, StateMachine> {
        &self.0.raft
    }

    pub fn machine(&self) -> &Arc<Machine> {
        &self.0.machine
    }

    pub fn traffic(&self) -> &Traffic {
        self.0.peers.traffic()
    }

    /// This member's counters.
    pub fn counts(&self) -> &Counts {
        &self.0.machine.counts
    }

    /// Entries that are committed and not yet applied here.
    pub fn unapplied_entries(&self) -> u64 {
        let metrics = self.0.raft.metrics();
        let committed = metrics.borrow_watched().local_committed.as_ref().map_or(0, |committed| committed.index);
        committed.saturating_sub(*self.feed().applied().borrow())
    }

    pub fn leader_contact(&self) -> &LeaderContact {
        &self.0.leader_contact
    }

    pub fn timer(&self) -> &ElectionTimer {
        &self.0.timer
    }

    /// The election timeout in effect.
    pub fn election_timeout(&self) -> Duration {
        self.0.timer.timeout()
    }

    /// A typical sync of the log, or the write in flight if that has taken longer.
    pub fn sync_time(&self) -> Duration {
        self.0.syncs.lock().median().unwrap_or_default().max(self.machine().log.busy_for())
    }

    pub fn latencies(&self) -> Latencies {
        let mut round_trips = BTreeMap::new();
        if self.leads() {
            let followers = self.traffic().all().into_iter().filter(|(_, counts)| counts.is_in_contact());
            round_trips.extend(followers.filter_map(|(id, counts)| Some((id, counts.recent_round_trip()?))));
        }

        let sync = self.sync_time();
        let announced = self.leader_contact().quorum_sync();
        let quorum_sync = if announced.is_zero() { sync } else { announced };
        Latencies { election_timeout: self.election_timeout(), sync, quorum_sync, round_trips }
    }

    pub fn peers(&self) -> &Peers {
        &self.0.peers
    }

    pub fn dialer(&self) -> &Dialer {
        self.0.peers.dialer()
    }

    pub fn lessor(&self) -> Arc<Lessor> {
        self.0.machine.leases.clone()
    }

    /// The member list as of the last applied entry.
    pub fn cluster_members(&self) -> Arc<ClusterMembers> {
        self.machine().cluster_members.borrow().clone()
    }

    /// Subscribes to changes of the member list.
    pub fn members_watch(&self) -> watch::Receiver<Arc<ClusterMembers>> {
        self.machine().cluster_members.subscribe()
    }

    /// Whether this member was added as a learner and not promoted yet: it serves serializable reads only.
    pub fn is_learner(&self) -> bool {
        self.machine().cluster_members.borrow().member(self.id()).is_some_and(|member| member.is_learner)
    }

    /// A member's peer addresses, if it is in the membership.
    pub fn node_of(&self, member: MemberId) -> Option<MemberNode> {
        self.0.raft.metrics().borrow_watched().membership_config.membership().get_node(&member).cloned()
    }

    /// The voter sets, each of which needs a majority.
    pub fn voter_sets(&self) -> Vec<BTreeSet<MemberId>> {
        self.raft().metrics().borrow_watched().membership_config.membership().get_joint_config().clone()
    }

    /// The term of this member's latest vote, which is in the log before any peer learns of it.
    pub fn term_of_vote(&self) -> u64 {
        let vote = self.machine().log.vote().and_then(|bytes| wire::decode::<Vote>(&bytes).ok());
        vote.map_or(0, |vote| vote.leader_id.term)
    }

    /// The term in which this member leads, as far as it knows.
    pub fn leads_in_term(&self) -> Option<u64> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader).then_some(metrics.current_term)
    }

    /// Sends a request to a peer on a multiplexed stream.
    ///
    /// # Errors
    /// The peer's error status, or a transport error.
    pub async fn ask<Q: PeerRequest>(&self, other: MemberId, question: Q) -> Result<Q::Answer, Status> {
        let node = self.node_of(other).ok_or_else(|| Status::failed_precondition("unknown member"))?;

        self.leader_contact().note_request(other);
        self.peers().ask(other, &node, question).await.inspect(|_| self.leader_contact().note_response(other))
    }

    /// Runs an idempotent request on the leader, locally or remotely, and retries across leader changes.
    pub async fn at_leader<T, Here, There>(
        &self,
        here: impl Fn() -> Here,
        there: impl Fn(MemberId) -> There,
    ) -> Result<T, RequestFailure>
    where
        Here: Future<Output = Result<T, RequestFailure>>,
        There: Future<Output = Result<T, tonic::Status>>,
    {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut leaders = self.leaders();

        loop {
            let leader = *leaders.borrow_and_update();
            let answer = match leader {
                Some(leader) if leader == self.id() => match here().await {
                    Err(RequestFailure::NotLeader | RequestFailure::NoLeader) => None,
                    answer => Some(answer?),
                },
                Some(leader) => tokio::select! {
                    answer = limited(REQUEST_TIMEOUT, there(leader)) => answer?.ok(),
                    changed = leaders.changed() => match changed {
                        Ok(()) => continue,
                        Err(_) => return Err(RequestFailure::Stopped),
                    },
                },
                None => None,
            };

            match answer {
                Some(answer) => return Ok(answer),
                None if Instant::now() >= deadline => return Err(RequestFailure::NoLeader),
                None => pause(&mut leaders, leader, deadline).await,
            }
        }
    }

    pub fn leader_client(&self, leader: MemberId) -> Option<LeaderClient<PeerChannel>> {
        self.0.peers.leader(leader, &self.node_of(leader)?)
    }

    /// Refines a timeout with its probable cause, for a request that started at `begun`.
    pub fn explain(&self, failure: RequestFailure, begun: Instant) -> RequestFailure {
        if !matches!(failure, RequestFailure::Timeout) {
            return failure;
        }
        let waited = begun.elapsed();
        let leader = *self.leaders().borrow();
        let others = self.traffic().all().into_iter();
        let steady = others.filter(|(_, counts)| counts.in_contact_for() >= waited).map(|(id, _)| id);
        TimeoutContext {
            begun,
            election_timeout: self.election_timeout(),
            own: self.id(),
            leader,
            past: self.leader_contact().past_leaders(),
            voters: self.voter_sets(),
            steady: steady.chain([self.id()]).collect(),
        }
        .failure()
    }

    /// Stops Raft and all its work. The log and the keyspace close when the last handle is gone.
    pub async fn stop(&self) {
        self.0.stop.cancel();
        self.0.machine.log.stop_waiting();
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::warn!(%error, "failed to stop Raft cleanly");
        }
        let runtime = self.0.runtime.lock().take();
        if let Some(runtime) = runtime {
            runtime.shutdown_background();
        }
    }

    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&self.0.handle, work);
    }

    /// Runs `work` on the callers' runtime until the node stops.
    pub fn spawn_for_callers(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&self.0.callers, work);
    }

    fn spawn_on(&self, runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.0.stop.clone();
        runtime.spawn(async move {
            tokio::select! {
                () = work => {}
                () = stop.cancelled() => {}
            }
        });
    }

    /// Lets openraft see snapshots from now on.
    pub fn open_for_snapshots(&self) {
        self.0.machine.running.store(true, Ordering::Release);
    }
}
