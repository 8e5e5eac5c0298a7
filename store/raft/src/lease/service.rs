//! Lease operations: served from the lessor on the leader, forwarded to it by followers.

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

/// Seconds that a lease was renewed for; `None`: there is no such lease.
pub(crate) type Renewed = Option<i64>;

/// A lease that somebody keeps alive.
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
    /// Renews a lease at the leader, without a log entry. `None`: there is no such lease.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`] if nobody led in time.
    pub async fn renew_lease(&self, id: LeaseId) -> Result<Option<i64>, RequestFailure> {
        let (reply, answer) = oneshot::channel();
        // Waits: whoever asks has a bounded number under way, and a refusal would end all that a client keeps alive.
        self.renewals.send(Renewal { id, reply }).await.map_err(|_| RequestFailure::Stopped)?;
        answer.await.unwrap_or(Err(RequestFailure::Stopped))
    }

    /// What is left of a lease, as the leader knows. `None`: there is no such lease.
    ///
    /// # Errors
    /// [`RequestFailure::NoLeader`] if nobody led in time.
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

    /// Renews leases here, where the leader is. That it still leads is for the caller to confirm.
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

    /// What is left of a lease, where the leader is.
    pub async fn lease_ttl_as_leader(&self, id: LeaseId) -> Result<Option<LeaseTtl>, RequestFailure> {
        self.reads.confirm_leadership().await?;
        let ttl = self.node.lessor().with(|table, now| table.time_to_live(id, now)).ok_or(RequestFailure::NotLeader)?;
        Ok(ttl.map(|(granted_seconds, left_seconds)| LeaseTtl { granted_seconds, left_seconds }))
    }

    /// Proposes a command here, and only while this member leads in that term. What a leader decides about leases must
    /// not be forwarded to the next one: a leader that was stalled or paused believes leases to have expired that were
    /// renewed elsewhere meanwhile (etcd-io/etcd issue 15247).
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

    /// Opens and closes the lease desk as leadership comes and goes.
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
                // Everything that earlier leaders committed must be in the view that the table is made from.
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
