//! Submits batches of commands as log entries, locally or through the leader.
//!
//! Each batch from the queue becomes one entry, submitted by its own task. A batch that was certainly not proposed is
//! retried until its deadline. Any other failure is final: the entry may still commit, and a retry would apply it
//! twice. After a leader change, a pending batch gives up its in-flight slot, and a forwarded one waits only briefly
//! for the former leader. As in etcd, batches are rejected while too many committed entries are unapplied.

use std::{pin::pin, sync::Arc};

use openraft::errors::{ClientWriteError, RaftError};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};
use tonic::{Code, Status};
use xebec_failpoints::{Failpoint, is_enabled};
use xebec_proto::{was_not_sent, xebec::peer::v1::ProposeRequest};
use xebec_store_core::{Command, apply_all};

use crate::{
    error::RequestFailure,
    node::{
        raft_node::RaftNode,
        retry::{REQUEST_TIMEOUT, RETRY_PAUSE, pause},
    },
    types::{Batch, MemberId, Outcome},
    wire,
    write::queue::{ProposalBatch, Proposals, Reply},
};

/// Maximum committed but unapplied entries before proposals are rejected (etcd `server/etcdserver/v3_server.go`,
/// `maxGapBetweenApplyAndCommitIndex`).
const UNAPPLIED_ENTRIES_MAX: u64 = 5_000;
/// How long to wait for a former leader's response after a leader change, in configured election timeouts.
const CHANGED_GRACE_TIMEOUTS: f64 = 0.75;

/// Why a batch got no outcomes.
enum Failure {
    /// Certainly not proposed, so it can be retried. This failure is returned at the deadline.
    Untouched(RequestFailure),
    /// Not retryable.
    Final(RequestFailure),
}

/// Queues commands and submits them in batches to the leader.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub node: RaftNode,
    pub proposals: Arc<Proposals>,
}

impl Proposer {
    /// Replicates a command and returns its outcome.
    ///
    /// # Errors
    /// [`RequestFailure`] documents for each variant whether the command may have been applied.
    pub async fn propose(&self, command: Command) -> Result<Outcome, RequestFailure> {
        let begun = Instant::now();
        let (reply, answer) = oneshot::channel();
        self.proposals.push([command], begun + REQUEST_TIMEOUT, Reply::One(reply))?;
        let outcome = answer.await.unwrap_or(Err(RequestFailure::Stopped));
        outcome.map_err(|failure| self.node.explain(failure, begun))
    }

    /// Queues all of these commands or none, and returns a future of their outcomes.
    pub fn queue_all(
        &self,
        commands: Vec<Command>,
    ) -> Result<impl Future<Output = Result<Vec<Outcome>, RequestFailure>> + use<>, RequestFailure> {
        let (reply, answer) = oneshot::channel();
        let reply = Reply::Many(commands.len(), reply);
        self.proposals.push(commands, Instant::now() + REQUEST_TIMEOUT, reply)?;
        Ok(async { answer.await.unwrap_or(Err(RequestFailure::Stopped)) })
    }

    /// Submits batch after batch until it is dropped.
    pub async fn run(self) {
        let _closing = Closing(self.proposals.clone());
        loop {
            let pending = self.proposals.next().await;
            tokio::spawn(submit(self.node.clone(), pending));
        }
    }
}

/// Fails all queued proposals when the proposer task ends.
struct Closing(Arc<Proposals>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn submit(node: RaftNode, mut pending: ProposalBatch) {
    let deadline = pending.deadline();
    let commands = pending.take_commands();
    if node.unapplied_entries() > UNAPPLIED_ENTRIES_MAX {
        return pending.answer(Err(RequestFailure::TooManyRequests));
    }
    let mut leaders = node.leaders();
    let mut submitted = pin!(submit_commands(&node, commands, deadline));
    let outcomes = tokio::select! {
        biased;
        outcomes = &mut submitted => outcomes,
        _ = leaders.changed() => {
            // A batch pending at the former leader must not block proposals to the new one.
            pending.release_slot();
            submitted.await
        }
    };
    pending.answer(outcomes);
}

/// Proposes commands as one entry at the leader, retrying as long as they were certainly not accepted.
async fn submit_commands(
    node: &RaftNode,
    commands: Vec<Command>,
    deadline: Instant,
) -> Result<Vec<Outcome>, RequestFailure> {
    let commands: Arc<[Command]> = commands.into();
    let mut leaders = node.leaders();

    loop {
        let leader = *leaders.borrow_and_update();
        let result = match leader {
            Some(leader) if leader == node.id() => propose_here(node, &commands, deadline).await,
            Some(leader) => propose_at(node, leader, &commands, deadline).await,
            None => Err(Failure::Untouched(RequestFailure::NoLeader)),
        };

        match result {
            Ok(outcomes) => return Ok(outcomes),
            Err(Failure::Final(failure)) => return Err(failure),
            Err(Failure::Untouched(failure)) if Instant::now() >= deadline => return Err(failure),
            Err(Failure::Untouched(_)) => pause(&mut leaders, leader, deadline).await,
        }
    }
}

async fn propose_here(node: &RaftNode, commands: &Arc<[Command]>, deadline: Instant) -> Result<Vec<Outcome>, Failure> {
    let batch = Batch(stamp(node, commands));
    if is_enabled(Failpoint::AcknowledgeBeforeQuorum) {
        return answer_early(node, batch).await;
    }

    match timeout_at(deadline, node.raft().client_write(batch)).await {
        Ok(Ok(response)) => Ok(response.data.0),
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
            Err(Failure::Untouched(RequestFailure::NoLeader))
        }
        Ok(Err(RaftError::APIError(error))) => {
            tracing::debug!(%error, "proposal dropped");
            Err(Failure::Final(RequestFailure::LeaderChanged))
        }
        Ok(Err(RaftError::Fatal(fatal))) => {
            // A failure is logged where the member is stopped for it.
            tracing::debug!(%fatal, "Raft has stopped");
            Err(Failure::Final(RequestFailure::Stopped))
        }
        Err(_) => Err(Failure::Final(RequestFailure::Timeout)),
    }
}

/// Failpoint: what a majority has not confirmed in good time is answered as if it had.
async fn answer_early(node: &RaftNode, batch: Batch) -> Result<Vec<Outcome>, Failure> {
    match timeout(RETRY_PAUSE, node.raft().client_write(batch.clone())).await {
        Ok(Ok(response)) => Ok(response.data.0),
        Ok(Err(_)) => Err(Failure::Untouched(RequestFailure::NoLeader)),
        Err(_) => match apply_all(&*node.keyspace().view(), batch.0.iter()) {
            Ok(applied) => Ok(applied.into_iter().map(|applied| applied.result).collect()),
            Err(_) => Err(Failure::Final(RequestFailure::Stopped)),
        },
    }
}

async fn propose_at(
    node: &RaftNode,
    leader: MemberId,
    commands: &Arc<[Command]>,
    deadline: Instant,
) -> Result<Vec<Outcome>, Failure> {
    let malformed = |error: wire::WireError| Failure::Final(RequestFailure::Malformed(error.to_string()));
    let encoded = wire::encode_each(commands).map_err(malformed)?;
    let request = ProposeRequest { format: u32::from(wire::FORMAT), commands: encoded };
    let response = watched(node, leader, deadline, node.ask(leader, request)).await?;
    response.outcomes.iter().map(|outcome| wire::decode(outcome).map_err(malformed)).collect()
}

/// Awaits the leader's response, but only briefly once the leader has changed.
async fn watched<T>(
    node: &RaftNode,
    leader: MemberId,
    deadline: Instant,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Failure> {
    let mut leaders = node.leaders();
    let replaced = async {
        if leaders.wait_for(|now| *now != Some(leader)).await.is_err() {
            std::future::pending::<()>().await;
        }
        // A dead process will not respond, even if its kernel is slow to close its connections.
        if node.leader_contact().gone().is_none_or(|vote| vote.leader_id.voted_for != leader) {
            tokio::time::sleep(node.timer().floor().mul_f64(CHANGED_GRACE_TIMEOUTS) + node.sync_time()).await;
        }
    };

    tokio::select! {
        result = timeout_at(deadline, call) => match result {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) => Err(classify(&status)),
            Err(_) => Err(Failure::Final(RequestFailure::Timeout)),
        },
        () = replaced => Err(Failure::Final(RequestFailure::LeaderChanged)),
    }
}

fn classify(status: &Status) -> Failure {
    if was_not_sent(status) {
        // A member may receive from its leader and still be unable to dial it.
        return Failure::Untouched(RequestFailure::TimeoutDueToConnectionLost);
    }
    match status.code() {
        Code::FailedPrecondition => Failure::Untouched(RequestFailure::NoLeader),
        Code::ResourceExhausted => Failure::Final(RequestFailure::TooManyRequests),
        Code::DeadlineExceeded => Failure::Final(RequestFailure::Timeout),
        _ => {
            tracing::debug!(%status, "no response from the leader to a forwarded proposal");
            Failure::Final(RequestFailure::LeaderChanged)
        }
    }
}

/// Stamps commands with the cluster clock, which only the leader has.
fn stamp(node: &RaftNode, commands: &Arc<[Command]>) -> Arc<[Command]> {
    let Some(now) = node.lessor().now().filter(|_| commands.iter().any(Command::needs_stamp)) else {
        return commands.clone();
    };
    let stamped = commands.iter().cloned().map(|mut command| {
        command.stamp(now);
        command
    });
    stamped.collect()
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use openraft::RaftMetrics;
    use xebec_store_core::Revision;

    use super::*;
    use crate::{start::ELECTION_MILLIS_DEFAULT, storage::env::StorageEnv, testing::lone_member, types::TypeConfig};

    #[test]
    fn an_unreachable_leader_is_distinguished_from_a_non_leader() {
        let answer = |status: &Status| match classify(status) {
            Failure::Untouched(failure) => failure.to_string(),
            Failure::Final(failure) => panic!("{failure}"),
        };
        let not_sent = Status::from_error(Box::new(tonic::ConnectError("connection refused".into())));
        assert_eq!(answer(&not_sent), "request timed out, possibly due to connection lost");
        assert_eq!(answer(&Status::failed_precondition("not leader")), "no leader");
    }

    #[tokio::test]
    async fn nothing_is_proposed_while_too_many_entries_wait_to_be_applied() {
        let dir = tempfile::tempdir().unwrap();
        let member = lone_member(dir.path(), ELECTION_MILLIS_DEFAULT, StorageEnv::default()).await;

        // Rejected, but only at apply time.
        let propose = || member.propose(Command::Compact { revision: Revision(99) });
        assert!(matches!(propose().await, Ok(Err(_))));

        let entries = (0..=UNAPPLIED_ENTRIES_MAX).map(|_| member.0.node.raft().client_write(Batch(Arc::default())));
        assert!(join_all(entries).await.iter().all(Result::is_ok));
        let (revision, last) = (*member.feed().revisions().borrow(), *member.feed().applied().borrow());
        let is_known = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.local_committed.is_some_and(|committed| committed.index >= last)
        };
        member.0.node.raft().wait(Some(REQUEST_TIMEOUT)).metrics(is_known, "the last commit").await.unwrap();

        // Simulate that much apply lag.
        member.feed().publish(revision, last - UNAPPLIED_ENTRIES_MAX - 1);
        assert!(matches!(propose().await, Err(RequestFailure::TooManyRequests)));

        member.feed().publish(revision, last - UNAPPLIED_ENTRIES_MAX);
        assert!(matches!(propose().await, Ok(Err(_))));

        member.stop().await;
    }
}
