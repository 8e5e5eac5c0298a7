//! What all services share.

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

/// Metadata with which a client refuses members that see no leader (etcd `rpctypes.MetadataRequireLeaderKey`).
const REQUIRE_LEADER_KEY: &str = "hasleader";
/// Ranges read at the same time, for each core. More threads read no faster, and each keeps memory of its own.
const RANGE_TURNS_PER_CORE: usize = 4;
/// Bytes that the end of a key takes on disk, roughly and for a long one: four small records with the key.
const KEY_END_BYTES: u64 = 1024;
/// Longest wait for this member to apply what its clients were told: some round trips on a slow network.
const CATCH_UP_MAX: Duration = Duration::from_millis(300);

/// Limits a server enforces.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    /// 0: none.
    pub quota_bytes: i64,
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub progress_interval: Duration,
    /// Bytes of responses in flight, all requests together.
    pub response_bytes_max: usize,
    /// Whether `/metrics` tells how long calls take.
    pub extensive_metrics: bool,
}

/// A running member as the services see it.
#[derive(Clone)]
pub(crate) struct Context {
    pub member: Member,
    pub limits: Limits,
    pub metrics: Arc<Metrics>,
    /// Finds out who sends a request; see `auth`.
    pub authenticator: Arc<Authenticator>,
    pub responses: ResponseBudget,
    /// What waits for slow watchers.
    pub watch_responses: ResponseBudget,
    /// Lists that are asked for often.
    pub lists: Arc<ListCache>,
    /// What watchers were told a moment ago.
    pub deliveries: Arc<Deliveries>,
    /// What the member's upkeep has found.
    pub health: Arc<Health>,
    /// Turns for reading a range from disk.
    pub range_turns: Arc<Semaphore>,
    /// The highest revision that clients were told here.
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

    /// Proposes a command and answers with its response.
    pub async fn propose(&self, proposal: impl Into<Proposal>) -> Result<Response, Status> {
        self.outcome(proposal).await?.map_err(IntoStatus::into_status)
    }

    /// As [`Context::propose`]; a refusal by whoever applies the command is told apart.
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

    /// Waits until this member has applied what the leader has acknowledged, as etcd does before it answers. Reads wait for revisions
    /// that clients were told, but compactions and changes of users and alarms have none. They have happened, whatever becomes of the wait; a member
    /// without room applies nothing.
    pub async fn apply_here(&self) {
        let mut applied = pin!(self.member.linearizable());
        // It may be this very change for which room is lacking.
        while !self.member.is_out_of_space() {
            match timeout(CATCH_UP_MAX, &mut applied).await {
                Ok(Ok(())) => return,
                Ok(Err(failure)) => {
                    return tracing::debug!(%failure, "change acknowledged before this member applied it");
                }
                Err(_) => {}
            }
        }
    }

    /// The keyspace; with everything acknowledged so far, unless `serializable`.
    pub async fn view(&self, serializable: bool) -> Result<Arc<View>, Status> {
        self.check_health()?;
        self.any_view(serializable).await
    }

    /// As [`Context::view`], whatever is known of this member's data: for what tells about the member, not about keys.
    pub async fn any_view(&self, serializable: bool) -> Result<Arc<View>, Status> {
        if serializable {
            self.catch_up().await;
        } else {
            // With everything that was acknowledged before. What others are told meanwhile is nobody's to wait for.
            self.member.linearizable().await.map_err(|failure| {
                self.metrics.note_failed_read(&failure);
                failure.into_status()
            })?;
        }
        Ok(self.member.keyspace().view())
    }

    /// Waits until this member has applied what its clients were told, but not for long: a leader answers for its
    /// followers, which hear of the commit a little later. etcd answers when it has applied the write itself, so that a
    /// client finds its own writes without asking for the latest ones, and a watch from "now" on does not begin with
    /// them.
    pub async fn catch_up(&self) {
        let told = self.told.load(Ordering::Relaxed);
        let applied = || self.member.keyspace().view().current_revision().0;
        if applied() >= told {
            return;
        }
        // It is committed, and the news of that is on its way.
        let mut revisions = self.member.feed().revisions();
        if !matches!(timeout(CATCH_UP_MAX, revisions.wait_for(|revision| revision.0 >= told)).await, Ok(Ok(_))) {
            // Without a leader nobody knows for how long: those who come next do not wait for it again.
            self.told.compare_exchange(told, applied(), Ordering::Relaxed, Ordering::Relaxed).ok();
        }
    }

    /// Refuses everything once this member's data is known to be corrupt, and while it may be.
    pub fn check_health(&self) -> Result<(), Status> {
        if self.health.is_corrupt() {
            return Err(RequestError::Corrupt.into_status());
        }
        // Until a leader answers: clients try again, or elsewhere.
        if self.health.is_suspect() { Err(status::no_leader()) } else { Ok(()) }
    }

    /// Whether the client wants a member that sees a leader.
    pub fn requires_leader(metadata: &MetadataMap) -> bool {
        metadata.get(REQUIRE_LEADER_KEY).is_some_and(|value| value == "true")
    }

    /// Refuses a client that asked for a leader while there is none.
    pub fn check_leader(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if Self::requires_leader(metadata) && self.member.leaders().borrow().is_none() {
            return Err(status::no_leader());
        }
        Ok(())
    }

    /// Refuses what makes the store grow beyond its quota by `added_bytes`, and raises the alarm.
    pub async fn check_quota(&self, added_bytes: usize) -> Result<(), Status> {
        let is_raised = || self.member.keyspace().view().alarms().iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
        // It may have been taken back at another member, which this one has not heard of.
        if is_raised() && (self.member.is_out_of_space() || self.member.linearizable().await.is_err() || is_raised()) {
            // What would be refused when it is applied need not fill the log.
            return Err(RequestError::NoSpace.into_status());
        }
        if self.member.is_out_of_space() && self.member.leads() {
            // The disk was filled by somebody else, faster than an alarm can be raised or another member lead. A follower
            // that is full passes on what the others have room for.
            return Err(RequestError::NoSpace.into_status());
        }
        let live_bytes = self.member.keyspace().view().live_bytes();
        if self.limits.quota_bytes <= 0 || live_bytes + added_bytes as u64 <= self.limits.quota_bytes as u64 {
            return Ok(());
        }
        self.health.note_full_at(live_bytes);
        let alarm = Alarm { member: self.member.id(), kind: AlarmKind::NoSpace };
        self.propose(Command::AlarmActivate(alarm)).await?;
        Err(RequestError::NoSpace.into_status())
    }

    /// While space is short, refuses a deletion that needs more than there is: the end of every key is written down, and a command is
    /// applied as a whole.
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

/// Keys that a command deletes at most, whichever branches of a transaction run.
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

/// Runs work that may wait for the disk where it holds up nobody.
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
