//! State and request helpers shared by all services.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::{Status, metadata::MetadataMap};
use xebec_proto::etcdserverpb::ResponseHeader;
use xebec_store_core::{
    Alarm, AlarmKind, Command, KeyRange, Op, ReadView, RequestError, Response, Revision, Txn, ViewError,
};
use xebec_store_disk::View;
use xebec_store_raft::Member;

use crate::{
    auth::Authenticator,
    background::Health,
    list_cache::ListCache,
    metrics::Metrics,
    proposal::Proposal,
    response_budget::ResponseBudget,
    status::{self, IntoStatus},
    watch_queue,
    watch_wire::Deliveries,
};

/// Metadata by which a client requires a leader (etcd `rpctypes.MetadataRequireLeaderKey`).
const REQUIRE_LEADER_KEY: &str = "hasleader";
/// Concurrent range reads per core. More threads are no faster, and each retains memory.
const RANGE_TURNS_PER_CORE: usize = 4;
/// Approximate disk bytes of deleting a long key: four small records that contain it.
const KEY_END_BYTES: u64 = 1024;
/// Syncs that this member may need to apply an acknowledged revision: the one in progress, and its own.
const CATCH_UP_SYNCS: u32 = 2;
/// How often a wait for the local apply checks for a full disk.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Limits a server enforces.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    /// 0 means no quota.
    pub quota_bytes: i64,
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub progress_interval: Duration,
    /// Limit on the bytes of all in-flight responses.
    pub response_bytes_max: usize,
    /// Whether `/metrics` has RPC latency histograms.
    pub extensive_metrics: bool,
}

/// A running member as the services see it.
#[derive(Clone)]
pub(crate) struct Context {
    pub member: Member,
    pub limits: Limits,
    pub metrics: Arc<Metrics>,
    /// Authenticates requests.
    pub authenticator: Arc<Authenticator>,
    pub responses: ResponseBudget,
    /// The budget for responses queued for slow watchers.
    pub watch_responses: ResponseBudget,
    /// Cache of frequently requested lists.
    pub lists: Arc<ListCache>,
    /// Cache of recently encoded watch events.
    pub deliveries: Arc<Deliveries>,
    /// The findings of the background tasks.
    pub health: Arc<Health>,
    /// Limits concurrent range reads from disk.
    pub range_turns: Arc<Semaphore>,
    /// The highest revision that this member has reported to a client.
    told: Arc<AtomicI64>,
}

impl Context {
    pub fn new(member: Member, limits: Limits, authenticator: Arc<Authenticator>) -> Self {
        let responses = ResponseBudget::new(limits.response_bytes_max);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            member,
            limits,
            metrics: Arc::new(Metrics::default()),
            authenticator,
            responses,
            watch_responses: ResponseBudget::new(limits.response_bytes_max / watch_queue::BUDGET_PART),
            lists: Arc::default(),
            deliveries: Arc::default(),
            health: Arc::default(),
            range_turns: Arc::new(Semaphore::new(cores * RANGE_TURNS_PER_CORE)),
            told: Arc::default(),
        }
    }

    /// A response's header.
    pub fn header(&self, revision: Revision) -> ResponseHeader {
        self.told.fetch_max(revision.0, Ordering::Relaxed);
        ResponseHeader {
            cluster_id: self.member.cluster_id(),
            member_id: self.member.id(),
            revision: revision.0,
            raft_term: self.member.term(),
        }
    }

    /// Proposes a command and returns its response.
    pub async fn propose(&self, proposal: impl Into<Proposal>) -> Result<Response, Status> {
        self.outcome(proposal).await?.map_err(IntoStatus::into_status)
    }

    /// Like [`Context::propose`], but returns a rejection by the state machine separately.
    pub async fn outcome(&self, proposal: impl Into<Proposal>) -> Result<Result<Response, RequestError>, Status> {
        self.check_health()?;
        let command = proposal.into().within(self.limits.request_bytes_max)?;
        let pending = self.metrics.proposals_pending.hold();
        let outcome = self.member.propose(command).await.map_err(|failure| {
            self.metrics.proposals_failed.inc();
            failure.into_status()
        })?;
        drop(pending);
        if matches!(outcome, Ok(Response::Auth { .. } | Response::Compact(_))) {
            self.apply_here().await;
        }
        Ok(outcome)
    }

    /// Waits until this member has applied what the leader acknowledged, as etcd does before it responds. Needed for
    /// compactions, auth changes and alarms, which have no revision for later reads to wait on. The change stands even
    /// if the wait fails; a member without disk space applies nothing.
    pub async fn apply_here(&self) {
        let mut applied = pin!(self.member.linearizable());
        // This very change may be what is waiting for disk space.
        while !self.member.is_out_of_space() {
            match timeout(SPACE_POLL_INTERVAL, &mut applied).await {
                Ok(Ok(())) => return,
                Ok(Err(failure)) => {
                    return tracing::debug!(%failure, "change acknowledged before this member applied it");
                }
                Err(_) => {}
            }
        }
    }

    /// A view of the keyspace: linearizable unless `serializable` is set.
    pub async fn view(&self, serializable: bool) -> Result<Arc<View>, Status> {
        self.check_health()?;
        self.any_view(serializable).await
    }

    /// Like [`Context::view`], but also on a corrupt member. For status requests, not for keys.
    pub async fn any_view(&self, serializable: bool) -> Result<Arc<View>, Status> {
        if serializable {
            self.catch_up().await;
        } else {
            // This covers all earlier acknowledgements; concurrent ones need not be awaited.
            self.member.linearizable().await.map_err(|failure| {
                self.metrics.note_failed_read(&failure);
                failure.into_status()
            })?;
        }
        Ok(self.member.keyspace().view())
    }

    /// Waits briefly until this member has applied the revisions it reported to clients. A follower gets the leader's
    /// response before it learns of the commit. etcd responds only after the local apply, so clients expect
    /// serializable reads to see their own writes, and a watch from "now" not to replay them.
    pub async fn catch_up(&self) {
        let told = self.told.load(Ordering::Relaxed);
        let applied = || self.member.keyspace().view().current_revision().0;
        if applied() >= told {
            return;
        }
        // The revision is committed, and the commit index will arrive shortly.
        let mut revisions = self.member.feed().revisions();
        let latencies = self.member.latencies();
        let limit = latencies.election_timeout + latencies.sync * CATCH_UP_SYNCS;
        if !matches!(timeout(limit, revisions.wait_for(|revision| revision.0 >= told)).await, Ok(Ok(_))) {
            // Without a leader the wait is unbounded, so later requests do not repeat it.
            self.told.compare_exchange(told, applied(), Ordering::Relaxed, Ordering::Relaxed).ok();
        }
    }

    /// Rejects requests while this member's data is corrupt or suspect.
    pub fn check_health(&self) -> Result<(), Status> {
        if self.health.is_corrupt() {
            return Err(RequestError::Corrupt.into_status());
        }
        // A retryable error, until a leader confirms the alarm's state.
        if self.health.is_suspect() { Err(status::no_leader()) } else { Ok(()) }
    }

    /// Whether the client requires a leader.
    pub fn requires_leader(metadata: &MetadataMap) -> bool {
        metadata.get(REQUIRE_LEADER_KEY).is_some_and(|value| value == "true")
    }

    /// Rejects a request that requires a leader while there is none.
    pub fn check_leader(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if Self::requires_leader(metadata) && self.member.leaders().borrow().is_none() {
            return Err(status::no_leader());
        }
        Ok(())
    }

    /// A response whose metadata has this member's latencies, from which Xebec's clients take their timeouts.
    pub fn with_latencies<T>(&self, message: T) -> tonic::Response<T> {
        let mut response = tonic::Response::new(message);
        self.member.latencies().write(response.metadata_mut());
        response
    }

    /// Rejects a write whose `added_bytes` would exceed the quota, and raises NOSPACE.
    pub async fn check_quota(&self, added_bytes: usize) -> Result<(), Status> {
        let is_raised = || self.member.keyspace().view().alarms().iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
        // The alarm may have been cleared through another member, and not be applied here yet.
        if is_raised() && (self.member.is_out_of_space() || self.member.linearizable().await.is_err() || is_raised()) {
            // Reject early, so that the command does not fill the log.
            return Err(RequestError::NoSpace.into_status());
        }
        if self.member.is_out_of_space() && self.member.leads() {
            // Another process filled the disk faster than an alarm or a leader transfer could react. A full follower
            // still forwards writes.
            return Err(RequestError::NoSpace.into_status());
        }

        let live_bytes = self.member.keyspace().view().live_bytes();
        if self.limits.quota_bytes <= 0 || live_bytes + added_bytes as u64 <= self.limits.quota_bytes as u64 {
            return Ok(());
        }

        self.health.note_full_at(live_bytes);
        let alarm = Alarm { member: self.member.id(), kind: AlarmKind::NoSpace };
        self.propose(Command::AlarmActivate(alarm)).await?;
        tracing::warn!(
            live_bytes,
            quota_bytes = self.limits.quota_bytes,
            "NOSPACE alarm raised: database space exceeded"
        );
        Err(RequestError::NoSpace.into_status())
    }

    /// While disk space is low, rejects a deletion that does not fit: every deleted key writes a tombstone, and a
    /// command is applied atomically.
    pub async fn check_space_to_delete(&self, command: &Command) -> Result<(), Status> {
        let view = self.member.keyspace().view();
        if view.alarms().is_empty() {
            return Ok(());
        }

        let command = command.clone();
        let count = move || {
            deleted_keys(&command, &|range| view.count(range, view.current_revision())).map_err(IntoStatus::into_status)
        };
        let needed_bytes = blocking(count).await? * KEY_END_BYTES;
        let spare_bytes = self.health.spare_bytes();
        if needed_bytes <= spare_bytes {
            return Ok(());
        }

        tracing::warn!(
            needed_bytes,
            spare_bytes,
            "deletion rejected: not enough disk space; delete fewer keys at a time and compact in between"
        );
        Err(RequestError::NoSpace.into_status())
    }
}

/// Upper bound on the keys that a command deletes, over all branches of a transaction.
fn deleted_keys(command: &Command, count: &CountKeys<'_>) -> Result<u64, ViewError> {
    match command {
        Command::DeleteRange(delete) => count(&delete.range),
        Command::Txn(txn) => deleted_by(txn, count),
        _ => Ok(0),
    }
}

/// Counts the keys of a range.
type CountKeys<'c> = dyn Fn(&KeyRange) -> Result<u64, ViewError> + 'c;

fn deleted_by(txn: &Txn, count: &CountKeys<'_>) -> Result<u64, ViewError> {
    let branch = |ops: &[Op]| -> Result<u64, ViewError> {
        let keys = ops.iter().map(|op| match op {
            Op::DeleteRange(delete) => count(&delete.range),
            Op::Txn(txn) => deleted_by(txn, count),
            Op::Range(_) | Op::Put(_) => Ok(0),
        });
        keys.sum()
    };
    Ok(branch(&txn.success)?.max(branch(&txn.failure)?))
}

/// Runs work that may block on the disk off the async threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    xebec_store_raft::blocking(work).await.map_err(IntoStatus::into_status)?
}

#[cfg(test)]
mod tests {
    use xebec_store_core::DeleteRange;

    use super::*;

    #[test]
    fn a_transaction_deletes_what_its_larger_branch_does() {
        let delete = |prefix: &str| DeleteRange { range: KeyRange::prefix(prefix.as_bytes()), prev_kv: false };
        // As many keys as the prefix has bytes.
        let count = |range: &KeyRange| Ok(range.start().len() as u64);
        assert_eq!(deleted_keys(&Command::DeleteRange(delete("abc")), &count).unwrap(), 3);
        let nested = Txn { failure: vec![Op::DeleteRange(delete("abcd"))], ..Txn::default() };
        let txn = Txn {
            success: vec![Op::DeleteRange(delete("a")), Op::Txn(nested)],
            failure: vec![Op::DeleteRange(delete("ab"))],
            ..Txn::default()
        };
        assert_eq!(deleted_keys(&Command::Txn(txn), &count).unwrap(), 5);
    }
}
