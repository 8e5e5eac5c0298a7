//! The lessor: the leader's in-memory lease deadlines.
//!
//! In `Following` there is no lease table. A new leader is `Opening` while it loads the table from a view and buffers
//! the lease writes applied meanwhile. It replays them and becomes `Leading`, the only state that serves callers and
//! advances the cluster clock. Losing leadership drops the table. Deadlines continue from the replicated state, so a
//! leader change does not restart a TTL. The clock stands still while the leader has no quorum.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Notify,
    task,
    time::Instant,
};
use xebec_failpoints::{Failpoint, is_enabled};
use xebec_store_core::{Applied, ClusterClock, ClusterTime, LeaseId, LeaseTable, ReadView, RequestError, Write};
use xebec_store_disk::View;

use crate::{error::RequestFailure, types::Outcome};

/// Maximum lease writes buffered while a new leader loads its table: about 50 MB. Loading a million leases takes
/// seconds, in which far fewer change. Beyond this limit, loading starts over.
const MISSED_WRITES_MAX: usize = 200_000;
/// Maximum buffered writes replayed while holding the lock that blocks the apply path: about a millisecond.
const LAST_WRITES_MAX: usize = 1_000;

/// Holds the lease table while this member is the leader.
#[derive(Debug)]
pub(crate) struct Lessor {
    origin: Instant,
    /// The apply path takes this lock, so hold it only briefly, however many leases there are.
    state: Mutex<State>,
    is_clock_stopped: AtomicBool,
    pub changed: Notify,
}

#[derive(Debug)]
enum State {
    Following,
    /// The table is loading. Callers are treated as if this member were not the leader yet.
    Opening {
        term: u64,
        /// Lease writes applied since the view was taken. More than [`MISSED_WRITES_MAX`] means overflow.
        missed: Vec<Write>,
    },
    Leading(Leading),
}

impl State {
    fn leading(&mut self) -> Option<&mut Leading> {
        match self {
            Self::Leading(leading) => Some(leading),
            Self::Following | Self::Opening { .. } => None,
        }
    }
}

#[derive(Debug)]
struct Leading {
    term: u64,
    table: LeaseTable,
    clock: ClusterClock,
}

/// The outcome of a proposed revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Revocation {
    /// The leases are gone.
    Done,
    /// Rejected because of an alarm.
    Refused,
    /// It may or may not have been applied.
    Unknown,
}

/// A lease's granted and remaining seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTtl {
    /// The granted TTL.
    pub granted_seconds: i64,
    /// The remaining TTL, in whole seconds.
    pub left_seconds: i64,
}

impl Lessor {
    pub fn new() -> Self {
        Self {
            origin: Instant::now(),
            state: Mutex::new(State::Following),
            is_clock_stopped: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// Stops the cluster clock, or lets it go on.
    pub fn set_clock_stopped(&self, is_stopped: bool) {
        if self.is_clock_stopped.load(Ordering::Relaxed) != is_stopped {
            // The time since the last reading belongs to the state that ends.
            self.now();
            self.is_clock_stopped.store(is_stopped, Ordering::Relaxed);
        }
    }

    fn advance(&self, clock: &mut ClusterClock) -> ClusterTime {
        let reading_millis = self.reading_millis();
        if self.is_clock_stopped.load(Ordering::Relaxed) {
            *clock = ClusterClock::resume(clock.time(), reading_millis);
        }
        clock.advance(reading_millis)
    }

    fn reading_millis(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Loads the lease table from the replicated state. With a million leases this takes seconds, during which entries
    /// are still applied.
    ///
    /// # Errors
    /// If the leases cannot be read, too many changed meanwhile, or leadership was lost. Retry while this member is the
    /// leader.
    pub fn promote(&self, term: u64, view: impl FnOnce() -> Arc<View>) -> Result<(), String> {
        let view = self.open(term, view);
        block_in_place(|| {
            let now = view.cluster_time();
            let mut leases = view.leases().map_err(|error| error.to_string())?;
            drop(view);
            if is_enabled(Failpoint::ForgetLease) {
                leases.pop();
            }
            self.catch_up(term, now, LeaseTable::promoted(now, leases))
        })
    }

    /// Takes the view to load from, and starts buffering the writes applied after it.
    fn open<T>(&self, term: u64, view: impl FnOnce() -> T) -> T {
        self.demote();
        // Take the view under the lock, so that every later write is buffered. Its last write may be buffered too,
        // which is harmless.
        let mut state = self.state.lock();
        *state = State::Opening { term, missed: Vec::new() };
        view()
    }

    /// Replays the buffered writes in order, and activates the table.
    fn catch_up(&self, term: u64, now: ClusterTime, mut table: LeaseTable) -> Result<(), String> {
        loop {
            let mut state = self.state.lock();
            let missed = match &mut *state {
                State::Opening { term: opening, missed } if *opening == term => missed,
                _ => return Err(format!("leadership of term {term} was lost")),
            };

            if missed.len() <= LAST_WRITES_MAX {
                missed.iter().for_each(|write| table.follow(write, now));
                // No lease could be renewed since the view was taken, so the cluster clock did not advance.
                let clock = ClusterClock::resume(now, self.reading_millis());
                *state = State::Leading(Leading { term, table, clock });
                self.changed.notify_one();
                return Ok(());
            }

            // Replay a large buffer outside the lock. Replaying is faster than applying, so this converges.
            let missed = mem::take(missed);
            drop(state);
            if missed.len() > MISSED_WRITES_MAX {
                return Err(format!(
                    "more than {MISSED_WRITES_MAX} lease changes were applied while the lease table was loading"
                ));
            }
            missed.iter().for_each(|write| table.follow(write, now));
        }
    }

    /// Drops the lease table.
    pub fn demote(&self) {
        let ended = mem::replace(&mut *self.state.lock(), State::Following);
        // Outside the lock: dropping a large table is slow.
        drop(ended);
        self.changed.notify_one();
    }

    /// Updates the table with applied commands.
    pub fn observe(&self, applied: &[Applied]) {
        let mut state = self.state.lock();
        match &mut *state {
            State::Following => {}
            State::Opening { missed, .. } => {
                let room = (MISSED_WRITES_MAX + 1).saturating_sub(missed.len());
                let writes = applied.iter().flat_map(|applied| &applied.writes);
                missed.extend(writes.filter(|write| LeaseTable::is_followed(write)).take(room).cloned());
            }
            State::Leading(Leading { table, clock, .. }) => {
                let was_empty = table.is_empty();
                let now = self.advance(clock);
                applied.iter().for_each(|applied| table.observe(applied, now));
                if was_empty && !table.is_empty() {
                    self.changed.notify_one();
                }
            }
        }
    }

    /// The cluster clock, if this member is the leader.
    pub fn now(&self) -> Option<ClusterTime> {
        self.with(|_, now| now)
    }

    pub fn with<T>(&self, act: impl FnOnce(&mut LeaseTable, ClusterTime) -> T) -> Option<T> {
        let mut state = self.state.lock();
        let Leading { table, clock, .. } = state.leading()?;
        let now = self.advance(clock);
        Some(act(table, now))
    }

    /// Records the outcome of revoking expired leases. Those that may still exist are retried.
    pub fn settle(&self, ids: &[LeaseId], answer: &Result<Outcome, RequestFailure>) -> Revocation {
        let leases = ids.len();
        let revocation = match answer {
            Ok(Ok(_)) => {
                tracing::debug!(leases, "revoked expired leases");
                Revocation::Done
            }
            // Missing leases are skipped; this error means that all were missing.
            Ok(Err(RequestError::LeaseNotFound)) => {
                tracing::debug!(leases, "expired leases were already revoked");
                Revocation::Done
            }
            Ok(Err(refusal)) => {
                tracing::debug!(leases, %refusal, "revocation of expired leases rejected");
                Revocation::Refused
            }
            Err(error) => {
                tracing::debug!(leases, %error, "failed to revoke expired leases; retrying");
                Revocation::Unknown
            }
        };

        if revocation != Revocation::Done {
            self.with(|table, _| table.expiry_failed(ids));
        }
        revocation
    }

    pub fn is_idle(&self) -> bool {
        self.state.lock().leading().is_none_or(|leading| leading.table.is_empty())
    }

    /// The term of the active table.
    pub(crate) fn term(&self) -> Option<u64> {
        self.state.lock().leading().map(|leading| leading.term)
    }
}

/// Runs slow work without blocking other tasks, since Raft's runtime may have only this thread. Inline in the
/// simulator: see [`blocking`](crate::blocking::blocking).
fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    task::block_in_place(work)
}

#[cfg(test)]
mod tests {
    use xebec_store_core::{Command, Lease, LeaseGrant, LogPosition, Response, Revision, apply};
    use xebec_store_disk::{Keyspace, Options};

    use super::*;

    const NOW: ClusterTime = ClusterTime(100_000);

    fn lease(id: i64, ttl_seconds: i64) -> Lease {
        Lease { id: LeaseId(id), ttl_seconds, deadline: NOW }
    }

    fn applied(writes: Vec<Write>) -> Applied {
        Applied { revision: Revision(1), result: Ok(Response::LeaseCheckpoint), writes, events: Vec::new() }
    }

    fn granted_seconds(lessor: &Lessor, id: i64) -> Option<i64> {
        lessor.with(|table, now| table.time_to_live(LeaseId(id), now)).flatten().map(|(granted, _)| granted)
    }

    #[test]
    fn writes_applied_while_the_table_loads_are_replayed_in_order() {
        let lessor = Lessor::new();
        lessor.open(3, || ());
        // More than can be replayed under the lock.
        let many = (10..10 + 2 * LAST_WRITES_MAX as i64).map(|id| Write::LeaseSet(lease(id, 60)));
        lessor.observe(&[applied(many.collect())]);
        let gone = Write::LeaseRemove(LeaseId(1));
        let back = Write::LeaseSet(lease(1, 90));
        lessor.observe(&[applied(vec![gone, back]), applied(vec![Write::LeaseRemove(LeaseId(10))])]);
        assert_eq!((lessor.now(), lessor.term(), lessor.is_idle()), (None, None, true), "nobody leads here yet");
        lessor.catch_up(3, NOW, LeaseTable::promoted(NOW, [lease(1, 60), lease(2, 60)])).unwrap();
        assert_eq!((lessor.term(), lessor.is_idle()), (Some(3), false));
        assert_eq!([1, 2, 10, 11].map(|id| granted_seconds(&lessor, id)), [Some(90), Some(60), None, Some(60)]);
        assert_eq!(lessor.with(|table, _| table.len()), Some(2 * LAST_WRITES_MAX + 1));
    }

    #[test]
    fn a_stale_or_overflowed_table_is_not_activated() {
        let lessor = Lessor::new();
        lessor.open(3, || ());
        lessor.demote();
        lessor.catch_up(3, NOW, LeaseTable::default()).unwrap_err();
        lessor.open(5, || ());
        lessor.catch_up(3, NOW, LeaseTable::default()).unwrap_err();
        let half = [applied(vec![Write::LeaseRemove(LeaseId(1)); MISSED_WRITES_MAX / 2 + 1])];
        lessor.observe(&half);
        lessor.observe(&half);
        lessor.catch_up(5, NOW, LeaseTable::default()).unwrap_err();
        assert_eq!(lessor.term(), None);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_new_leader_has_the_leases_of_the_keyspace() {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = Keyspace::open(dir.path(), Options::default()).unwrap();
        let grant = Command::LeaseGrant(LeaseGrant { id: LeaseId(7), ttl_seconds: 60, now: NOW });
        let granted = apply(&*keyspace.view(), &grant).unwrap();
        keyspace.commit(LogPosition { term: 1, node: 0, index: 1 }, None, &[granted]).unwrap();
        let lessor = Lessor::new();
        lessor.promote(2, || keyspace.view()).unwrap();
        assert_eq!((lessor.term(), granted_seconds(&lessor, 7)), (Some(2), Some(60)));
    }

    #[test]
    fn expired_leases_are_revoked_again_unless_they_are_gone() {
        let lessor = Lessor::new();
        lessor.open(1, || ());
        lessor.catch_up(1, NOW, LeaseTable::promoted(NOW, [lease(1, 0)])).unwrap();
        let expired = || lessor.with(|table, now| table.expired(now)).unwrap();
        let ids = expired();
        assert_eq!(ids, [LeaseId(1)]);
        assert_eq!(lessor.settle(&ids, &Ok(Err(RequestError::Corrupt))), Revocation::Refused);
        assert_eq!(expired(), ids);
        assert_eq!(lessor.settle(&ids, &Err(RequestFailure::Timeout)), Revocation::Unknown);
        assert_eq!(expired(), ids);
        assert_eq!(lessor.settle(&ids, &Ok(Err(RequestError::LeaseNotFound))), Revocation::Done);
        assert!(expired().is_empty());
    }
}
