//! Lease operations: served from the lessor on the leader, forwarded to it by followers.
//!
//! A new leader loads the lessor after it has applied everything that earlier leaders committed. Renewals and TTL
//! requests need confirmed leadership. A renewal changes only memory, unless its deadline runs too far ahead of the
//! replicated one: then it waits for a checkpoint entry. Expiries and checkpoints are proposed only in the lessor's
//! term and never forwarded, because a deposed leader has missed later renewals.

use std::time::Duration;

use openraft::{ServerState, async_runtime::watch::WatchReceiver, impls::ProgressResponder};
use tokio::sync::{mpsc, oneshot};
use xebec_proto::xebec::peer::v1::LeaseRemainingRequest;
use xebec_store_core::{ClusterTime, Command, KeepAlive, LeaseCheckpoint, LeaseDeadline, LeaseId};

use crate::{
    error::RequestFailure,
    node::{
        raft_node::RaftNode,
        retry::{REQUEST_TIMEOUT, limited},
    },
    read::read_index::ReadIndex,
    state::lessor::LeaseTtl,
    types::{Batch, Outcome},
};

/// The renewed TTL in seconds; `None` if the lease does not exist.
pub(crate) type Renewed = Option<i64>;

/// A queued keep-alive.
pub(crate) struct Renewal {
    pub id: LeaseId,
    pub reply: oneshot::Sender<Result<Renewed, RequestFailure>>,
}

/// Renews and inspects leases, and proposes the leader's decisions about them.
#[derive(Clone)]
pub(crate) struct LeaseService {
    pub node: RaftNode,
    pub reads: ReadIndex,
    pub renewals: mpsc::Sender<Renewal>,
}

impl LeaseService {
    /// Renews a lease at the leader, usually without a log entry. `None` if it does not exist.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`] if no leader was elected in time.
    pub async fn renew_lease(&self, id: LeaseId) -> Result<Option<i64>, RequestFailure> {
        let (reply, answer) = oneshot::channel();
        // Wait for queue space: each stream has a bounded number in flight, and a rejection would end all of a client's
        // keep-alives.
        self.renewals.send(Renewal { id, reply }).await.map_err(|_| RequestFailure::Stopped)?;
        answer.await.unwrap_or(Err(RequestFailure::Stopped))
    }

    /// A lease's remaining TTL according to the leader. `None` if it does not exist.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`] if no leader was elected in time.
    pub async fn lease_ttl(&self, id: LeaseId) -> Result<Option<LeaseTtl>, RequestFailure> {
        self.node
            .at_leader(
                || self.lease_ttl_as_leader(id),
                |leader| async move {
                    let ttl = self.node.ask(leader, LeaseRemainingRequest { id: id.0 }).await?;
                    Ok(ttl
                        .found
                        .then_some(LeaseTtl { granted_seconds: ttl.granted_seconds, left_seconds: ttl.left_seconds }))
                },
            )
            .await
    }

    /// Renews leases in the local lessor. The caller must confirm leadership.
    pub async fn renew_leases_as_leader(&self, ids: &[LeaseId]) -> Result<Vec<Renewed>, RequestFailure> {
        let answers = self.node.lessor().with(|table, now| {
            let answers: Vec<KeepAlive> = ids.iter().map(|id| table.keep_alive(*id, now)).collect();
            (answers, now)
        });
        let (answers, now) = answers.ok_or(RequestFailure::NotLeader)?;

        let mut checkpoints: Vec<LeaseDeadline> = Vec::new();
        let renewed: Vec<Renewed> = answers
            .into_iter()
            .map(|answer| match answer {
                KeepAlive::NotFound => None,
                KeepAlive::Renewed { ttl_seconds } => Some(ttl_seconds),
                KeepAlive::RenewedAfterCheckpoint { ttl_seconds, checkpoint } => {
                    checkpoints.push(checkpoint);
                    Some(ttl_seconds)
                }
            })
            .collect();

        if !checkpoints.is_empty() {
            self.propose_checkpoint(now, checkpoints).await?;
        }

        self.node.counts().leases_renewed.add(renewed.iter().flatten().count() as u64);
        Ok(renewed)
    }

    /// A lease's remaining TTL from the local lessor, after confirming leadership.
    pub async fn lease_ttl_as_leader(&self, id: LeaseId) -> Result<Option<LeaseTtl>, RequestFailure> {
        self.reads.confirm_leadership().await?;
        let ttl = self.node.lessor().with(|table, now| table.time_to_live(id, now)).ok_or(RequestFailure::NotLeader)?;
        Ok(ttl.map(|(granted_seconds, left_seconds)| LeaseTtl { granted_seconds, left_seconds }))
    }

    /// Proposes a command locally, only if this member is the leader of `term`. Lease decisions must not be forwarded
    /// to a later leader: a stalled or paused leader sees leases as expired that were renewed elsewhere (etcd-io/etcd
    /// issue 15247).
    pub async fn propose_as_leader_of(&self, term: Option<u64>, command: Command) -> Result<Outcome, RequestFailure> {
        let term = term.ok_or(RequestFailure::NotLeader)?;
        let (responder, answer) = ProgressResponder::complete_only();
        let batch = Batch([command].into());
        let proposed = self.node.raft().write(batch).responder(responder).with_leader(term).await;
        proposed.map_err(|_| RequestFailure::Stopped)?;
        let answer = limited(REQUEST_TIMEOUT, answer).await?.map_err(|_| RequestFailure::Stopped)?;
        let mut outcomes = answer.map_err(|_| RequestFailure::NotLeader)?.data.0;
        outcomes.pop().ok_or_else(|| RequestFailure::Malformed("no outcome".to_owned()))
    }

    pub async fn propose_checkpoint(
        &self,
        now: ClusterTime,
        deadlines: Vec<LeaseDeadline>,
    ) -> Result<(), RequestFailure> {
        let command = Command::LeaseCheckpoint(LeaseCheckpoint { now, deadlines });
        match self.propose_as_leader_of(self.node.lessor().term(), command).await? {
            Ok(_) => Ok(()),
            Err(refusal) => {
                tracing::warn!(%refusal, "lease checkpoint rejected");
                Ok(())
            }
        }
    }

    /// Promotes and demotes the lessor as this member gains and loses leadership.
    pub async fn follow_leases(self) {
        let mut metrics = self.node.raft().server_metrics();
        let mut served_term = None;

        loop {
            let (leads, term) = {
                let now = metrics.borrow_watched();
                (now.state == ServerState::Leader, now.vote.leader_id.term)
            };

            if !leads {
                served_term = None;
                self.node.lessor().demote();
            } else if served_term != Some(term) {
                // The view that the table is loaded from must include everything that earlier leaders committed.
                if self.reads.linearizable().await.is_ok() {
                    let keyspace = self.node.keyspace().clone();
                    match self.node.lessor().promote(term, || keyspace.view()) {
                        Ok(()) => served_term = Some(term),
                        Err(error) => tracing::error!(error, "failed to load leases"),
                    }
                }

                if served_term != Some(term) {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            }

            if metrics.changed().await.is_err() {
                return;
            }
        }
    }
}
