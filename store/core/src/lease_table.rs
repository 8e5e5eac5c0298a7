use std::collections::{BTreeMap, BTreeSet};

use crate::{Applied, ClusterTime, Lease, LeaseDeadline, LeaseId, Write};

/// How far the leader's in-memory deadline may be ahead of the replicated one, and so how much a leader change can
/// extend a lease. A keep-alive that would exceed it waits for a checkpoint.
pub const PROMOTION_EXTENSION_MILLIS_MAX: u64 = 10_000;

/// The lag at which a checkpoint is suggested, so that keep-alives rarely wait.
const CHECKPOINT_LAG_MILLIS: u64 = PROMOTION_EXTENSION_MILLIS_MAX / 2;

/// The maximum age of the replicated time while leases exist. A new leader's clock resumes from it, which extends
/// leases by the same amount.
const STAMP_AGE_MILLIS_MAX: u64 = 5_000;

/// The maximum number of expired leases per revocation. Writes wait while it is applied: with 1,000 they waited 100 ms.
pub const EXPIRY_BATCH_LEASES_MAX: usize = 100;

/// Deadlines that one checkpoint carries at most (etcd `maxLeaseCheckpointBatchSize`).
pub const CHECKPOINT_BATCH_LEASES_MAX: usize = 1_000;

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepAlive {
    /// Renewed in memory; respond with the TTL.
    Renewed {
        /// The TTL.
        ttl_seconds: i64,
    },
    /// Renewed in memory, but a new leader would not honor it yet. Propose this deadline in a
    /// [`LeaseCheckpoint`](crate::LeaseCheckpoint), which can be shared, and respond once it is applied.
    RenewedAfterCheckpoint {
        /// The TTL.
        ttl_seconds: i64,
        /// What to replicate first.
        checkpoint: LeaseDeadline,
    },
    /// No such lease, or it has expired and is being revoked: respond with TTL 0.
    NotFound,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    ttl_seconds: i64,
    deadline: ClusterTime,
    /// The replicated deadline.
    replicated: ClusterTime,
    /// Its revocation was issued and is not applied yet.
    expiring: bool,
    /// It was renewed on this leader. Until then its deadline derives from the replicated one, as it would on the next
    /// leader. Replicating such deadlines for 100,000 leases after a leader change delayed other writes once a second,
    /// for no benefit.
    renewed: bool,
}

impl Entry {
    fn ttl_millis(&self) -> u64 {
        u64::try_from(self.ttl_seconds).unwrap_or(0).saturating_mul(1_000)
    }

    /// The latest deadline that a new leader is guaranteed to honor.
    fn honoured(&self) -> ClusterTime {
        self.replicated.plus_millis(PROMOTION_EXTENSION_MILLIS_MAX)
    }

    /// `None` if a checkpoint would not change its deadline.
    fn lag(&self) -> Option<Lag> {
        match self.deadline.millis_since(self.replicated) {
            _ if self.expiring || !self.renewed => None,
            0 => None,
            1..CHECKPOINT_LAG_MILLIS => Some(Lag::Small),
            CHECKPOINT_LAG_MILLIS.. => Some(Lag::Due),
        }
    }
}

/// How far a replicated deadline lags the in-memory one, in checkpoint priority order. Neither deadline changes with
/// time alone, and most keep-alives leave a lease in its class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lag {
    /// By [`CHECKPOINT_LAG_MILLIS`] or more, which triggers a checkpoint.
    Due,
    /// By less; included when another lease triggers one.
    Small,
}

/// The leader's lease table: in-memory deadlines that keep-alives extend without a log entry each.
///
/// Invariant: a keep-alive is acknowledged only if its deadline is at most [`PROMOTION_EXTENSION_MILLIS_MAX`] later
/// than the replicated one. A new leader adds that much to every replicated deadline (capped at a full TTL from its
/// promotion), so it cannot expire a lease whose keep-alives it did not see.
///
/// Only the current leader may acknowledge a keep-alive: the caller confirms leadership, as for a linearizable read.
///
/// Apply blocks while the table is in use, so only [`LeaseTable::promoted`] iterates over all leases.
#[derive(Clone, Debug, Default)]
pub struct LeaseTable {
    leases: BTreeMap<LeaseId, Entry>,
    /// The leases that are not expiring yet.
    by_deadline: BTreeSet<(ClusterTime, LeaseId)>,
    /// The leases that have a [`Lag`].
    by_lag: BTreeSet<(Lag, LeaseId)>,
    /// The latest replicated time.
    stamp: ClusterTime,
}

impl LeaseTable {
    /// The table of a leader promoted at `now`, from the leases of its view.
    pub fn promoted(now: ClusterTime, leases: impl IntoIterator<Item = Lease>) -> LeaseTable {
        let mut table = LeaseTable { stamp: now, ..LeaseTable::default() };
        for lease in leases {
            table.insert(&lease, now);
        }
        table
    }

    /// Updates the table for a command applied at `now` while this member is leader.
    pub fn observe(&mut self, applied: &Applied, now: ClusterTime) {
        applied.writes.iter().for_each(|write| self.follow(write, now));
    }

    /// Whether this write is relevant to [`LeaseTable::follow`].
    pub fn is_followed(write: &Write) -> bool {
        matches!(write, Write::LeaseSet(_) | Write::LeaseRemove(_) | Write::ClusterTime(_))
    }

    /// Updates the table for one write, for callers that could not observe the command. Replaying a known write is
    /// harmless as long as all later ones are replayed too.
    pub fn follow(&mut self, write: &Write, now: ClusterTime) {
        match write {
            Write::LeaseSet(lease) => {
                let advance = |entry: &mut Entry| entry.replicated = entry.replicated.max(lease.deadline);
                if self.change(lease.id, advance).is_none() {
                    self.insert(lease, now);
                }
            }
            Write::LeaseRemove(id) => self.remove(*id),
            Write::ClusterTime(time) => self.stamp = self.stamp.max(*time),
            _ => {}
        }
    }

    /// Renews a lease.
    pub fn keep_alive(&mut self, id: LeaseId, now: ClusterTime) -> KeepAlive {
        let renew = |entry: &mut Entry| {
            if entry.expiring || entry.deadline <= now {
                return KeepAlive::NotFound;
            }
            entry.deadline = entry.deadline.max(now.plus_millis(entry.ttl_millis()));
            entry.renewed = true;
            let ttl_seconds = entry.ttl_seconds;
            // A new leader does not guarantee a full TTL, only the honored deadline.
            if entry.deadline <= entry.honoured() {
                KeepAlive::Renewed { ttl_seconds }
            } else {
                let checkpoint = LeaseDeadline { id, deadline: entry.deadline };
                KeepAlive::RenewedAfterCheckpoint { ttl_seconds, checkpoint }
            }
        };
        self.change(id, renew).unwrap_or(KeepAlive::NotFound)
    }

    /// The granted TTL and the whole seconds remaining, if the lease exists. A lease that has expired and is being
    /// revoked, with its keys still present, has none remaining (etcd `LeaseTimeToLive`).
    pub fn time_to_live(&self, id: LeaseId, now: ClusterTime) -> Option<(i64, i64)> {
        let entry = self.leases.get(&id)?;
        let left_seconds = entry.deadline.millis_since(now) / 1_000;
        Some((entry.ttl_seconds, i64::try_from(left_seconds).unwrap_or(i64::MAX)))
    }

    /// Expired leases to revoke in one command, at most [`EXPIRY_BATCH_LEASES_MAX`]. Each is returned once; if the
    /// revocation fails, call [`LeaseTable::expiry_failed`].
    pub fn expired(&mut self, now: ClusterTime) -> Vec<LeaseId> {
        let due = self.by_deadline.iter().take_while(|(deadline, _)| *deadline <= now);
        let ids: Vec<LeaseId> = due.map(|(_, id)| *id).take(EXPIRY_BATCH_LEASES_MAX).collect();
        for id in &ids {
            self.change(*id, |entry| entry.expiring = true);
        }
        ids
    }

    /// Requeues leases whose revocation was rejected or not committed.
    pub fn expiry_failed(&mut self, ids: &[LeaseId]) {
        for id in ids {
            self.change(*id, |entry| entry.expiring = false);
        }
    }

    /// The deadlines to replicate now, at most [`CHECKPOINT_BATCH_LEASES_MAX`]; `None` if no checkpoint is needed. An
    /// empty list means that only the replicated time needs a refresh. Call it about once a second.
    pub fn checkpoint(&self, now: ClusterTime) -> Option<Vec<LeaseDeadline>> {
        let is_due = self.by_lag.first().is_some_and(|(lag, _)| *lag == Lag::Due);
        // Other renewed leases are included, so that leases renewed at the same rate share one log entry every few
        // seconds, whenever they were granted.
        let carried = if is_due { CHECKPOINT_BATCH_LEASES_MAX } else { 0 };
        let lagging = self.by_lag.iter().take(carried);
        let deadline = |id: &LeaseId| Some(LeaseDeadline { id: *id, deadline: self.leases.get(id)?.deadline });
        let deadlines = lagging.filter_map(|(_, id)| deadline(id)).collect();
        let stamp_is_old = !self.leases.is_empty() && now.millis_since(self.stamp) > STAMP_AGE_MILLIS_MAX;
        (is_due || stamp_is_old).then_some(deadlines)
    }

    /// The earliest deadline, for a timer.
    pub fn next_deadline(&self) -> Option<ClusterTime> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// How many leases there are.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    fn insert(&mut self, lease: &Lease, now: ClusterTime) {
        let mut entry = Entry {
            ttl_seconds: lease.ttl_seconds,
            deadline: now,
            replicated: lease.deadline,
            expiring: false,
            renewed: false,
        };
        // Also for a new grant: its time in the log is credited back, since etcd counts from the apply.
        entry.deadline = entry.honoured().min(now.plus_millis(entry.ttl_millis()));
        let before = self.leases.insert(lease.id, entry);
        self.reindex(lease.id, before, Some(entry));
    }

    fn remove(&mut self, id: LeaseId) {
        let before = self.leases.remove(&id);
        self.reindex(id, before, None);
    }

    /// Modifies a lease, if it exists, and updates the indexes.
    fn change<T>(&mut self, id: LeaseId, act: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let entry = self.leases.get_mut(&id)?;
        let before = *entry;
        let answer = act(entry);
        let after = *entry;
        self.reindex(id, Some(before), Some(after));
        Some(answer)
    }

    fn reindex(&mut self, id: LeaseId, before: Option<Entry>, after: Option<Entry>) {
        let deadline = |entry: Entry| (!entry.expiring).then_some((entry.deadline, id));
        let lag = |entry: Entry| entry.lag().map(|lag| (lag, id));
        relocate(&mut self.by_deadline, before.and_then(deadline), after.and_then(deadline));
        relocate(&mut self.by_lag, before.and_then(lag), after.and_then(lag));
    }
}

fn relocate<Place: Ord>(index: &mut BTreeSet<Place>, before: Option<Place>, after: Option<Place>) {
    if before != after {
        if let Some(before) = before {
            index.remove(&before);
        }
        index.extend(after);
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use proptest::prelude::*;

    use super::*;

    fn lease(id: i64, ttl_seconds: i64, deadline_millis: u64) -> Lease {
        Lease { id: LeaseId(id), ttl_seconds, deadline: ClusterTime(deadline_millis) }
    }

    fn applied(writes: Vec<Write>) -> Applied {
        Applied {
            revision: crate::Revision(1),
            result: Ok(crate::Response::LeaseCheckpoint),
            writes,
            events: Vec::new(),
        }
    }

    #[test]
    fn promotion_gives_short_leases_a_full_ttl_and_long_leases_a_bounded_extension() {
        let now = ClusterTime(100_000);
        let mut table = LeaseTable::promoted(now, [lease(1, 2, 95_000), lease(2, 3_600, 101_000)]);
        assert_eq!(table.time_to_live(LeaseId(1), now), Some((2, 2)));
        assert_eq!(table.time_to_live(LeaseId(2), now), Some((3_600, 11)));
        assert_eq!(table.expired(ClusterTime(101_999)), vec![]);
        assert_eq!(table.expired(ClusterTime(102_000)), vec![LeaseId(1)]);
        assert_eq!(table.expired(ClusterTime(102_000)), vec![], "handed out once");
        assert_eq!(table.time_to_live(LeaseId(1), ClusterTime(103_000)), Some((2, 0)), "its keys are still there");
        assert_eq!(table.keep_alive(LeaseId(1), ClusterTime(102_000)), KeepAlive::NotFound);
        table.expiry_failed(&[LeaseId(1)]);
        assert_eq!(table.expired(ClusterTime(102_000)), vec![LeaseId(1)]);
        table.observe(&applied(vec![Write::LeaseRemove(LeaseId(1))]), ClusterTime(102_001));
        assert_eq!(table.len(), 1);
        assert_eq!(table.expired(ClusterTime(111_000)), vec![LeaseId(2)]);
    }

    #[test]
    fn a_keep_alive_beyond_the_bound_waits_for_a_checkpoint() {
        let mut table = LeaseTable::default();
        table.observe(&applied(vec![Write::LeaseSet(lease(7, 60, 60_000))]), ClusterTime(0));

        assert_eq!(table.keep_alive(LeaseId(7), ClusterTime(9_000)), KeepAlive::Renewed { ttl_seconds: 60 });
        assert_eq!(
            table.checkpoint(ClusterTime(9_000)),
            Some(vec![LeaseDeadline { id: LeaseId(7), deadline: ClusterTime(69_000) }])
        );

        let checkpoint = LeaseDeadline { id: LeaseId(7), deadline: ClusterTime(80_000) };
        assert_eq!(
            table.keep_alive(LeaseId(7), ClusterTime(20_000)),
            KeepAlive::RenewedAfterCheckpoint { ttl_seconds: 60, checkpoint }
        );

        table.observe(
            &applied(vec![Write::ClusterTime(ClusterTime(20_000)), Write::LeaseSet(lease(7, 60, 80_000))]),
            ClusterTime(20_001),
        );
        assert_eq!(table.checkpoint(ClusterTime(20_001)), None);
        assert_eq!(table.keep_alive(LeaseId(7), ClusterTime(20_001)), KeepAlive::Renewed { ttl_seconds: 60 });
        assert_eq!(table.checkpoint(ClusterTime(50_001)), Some(vec![]), "the stamp has grown old");
    }

    #[test]
    fn leases_granted_at_different_times_come_to_share_their_checkpoints() {
        let mut table = LeaseTable::default();
        let mut checkpoints = 0;

        for now in (0..60_000).step_by(100).map(ClusterTime) {
            for id in 1..=6 {
                let granted = ClusterTime(u64::try_from(id).unwrap() * 700);
                if now == granted {
                    table.observe(&applied(vec![Write::LeaseSet(lease(id, 2, granted.0 + 2_000))]), now);
                } else if now > granted && now.millis_since(granted) % 800 == 0 {
                    assert_eq!(table.keep_alive(LeaseId(id), now), KeepAlive::Renewed { ttl_seconds: 2 });
                }
            }

            if now.0 % 1_000 == 0
                && let Some(deadlines) = table.checkpoint(now)
            {
                checkpoints += 1;
                let replicated = |at: LeaseDeadline| Write::LeaseSet(lease(at.id.0, 2, at.deadline.0));
                let writes = deadlines.into_iter().map(replicated).chain([Write::ClusterTime(now)]);
                table.observe(&applied(writes.collect()), now);
            }
        }

        assert!((8..=12).contains(&checkpoints), "one about every five seconds, not {checkpoints}");
    }

    #[test]
    fn expirations_are_batched_with_a_limit() {
        let leases = (0..EXPIRY_BATCH_LEASES_MAX + 50).map(|id| lease(id as i64 + 1, 1, 0));
        let mut table = LeaseTable::promoted(ClusterTime(0), leases);
        let later = ClusterTime(1_000);
        assert_eq!(table.expired(later).len(), EXPIRY_BATCH_LEASES_MAX);
        assert_eq!(table.expired(later).len(), 50);
        assert_eq!(table.next_deadline(), None);
    }

    #[test]
    fn checkpoint_is_bounded_and_takes_due_leases_first() {
        // Renewed for a full TTL, the last hundred run ahead by 6 s, the others by 1 s.
        let leases = (1..=1_500).map(|id| lease(id, 60, if id > 1_400 { 54_000 } else { 59_000 }));
        let mut table = LeaseTable::promoted(ClusterTime(0), leases);
        assert_eq!(table.checkpoint(ClusterTime(0)), None, "the next leader would come to the same deadlines");
        for id in 1..=1_500 {
            assert_eq!(table.keep_alive(LeaseId(id), ClusterTime(0)), KeepAlive::Renewed { ttl_seconds: 60 });
        }
        let carried = table.checkpoint(ClusterTime(0)).unwrap();
        let ids: Vec<i64> = carried.iter().map(|lease| lease.id.0).collect();
        assert_eq!(ids, (1_401..=1_500).chain(1..=900).collect::<Vec<_>>());
        let replicated = |at: &LeaseDeadline| Write::LeaseSet(lease(at.id.0, 60, at.deadline.0));
        table.observe(&applied(carried.iter().map(replicated).collect()), ClusterTime(1));
        assert_eq!(table.checkpoint(ClusterTime(1)), None, "the others can wait");
    }

    /// [`LeaseTable::checkpoint`], without an index.
    fn checkpoint_by_scan(table: &LeaseTable, now: ClusterTime) -> Option<Vec<LeaseDeadline>> {
        let lagging = |bound: Range<u64>| {
            let lag = |entry: &Entry| entry.deadline.millis_since(entry.replicated);
            let moved = table.leases.iter().filter(|(_, entry)| !entry.expiring && entry.renewed);
            let moved = moved.filter(move |(_, entry)| bound.contains(&lag(entry)));
            moved.map(|(id, entry)| LeaseDeadline { id: *id, deadline: entry.deadline })
        };
        let mut deadlines: Vec<_> = lagging(CHECKPOINT_LAG_MILLIS..u64::MAX).collect();
        if !deadlines.is_empty() {
            deadlines.extend(lagging(1..CHECKPOINT_LAG_MILLIS));
        }
        let stamp_is_old = !table.is_empty() && now.millis_since(table.stamp) > STAMP_AGE_MILLIS_MAX;
        (!deadlines.is_empty() || stamp_is_old).then_some(deadlines)
    }

    proptest! {
        #[test]
        fn indexes_stay_consistent_with_leases(
            steps in prop::collection::vec((0..9, 1..8_i64, 0..3_000_u64), 1..200),
        ) {
            let mut table = LeaseTable::promoted(ClusterTime(0), [lease(1, 5, 4_000), lease(2, 60, 20_000)]);
            let mut now = ClusterTime(0);
            let mut expired = Vec::new();

            for (action, id, millis) in steps {
                now = now.plus_millis(millis);
                match action {
                    0 => table.follow(&Write::LeaseSet(lease(id, id * 4, now.0 + millis)), now),
                    1 => table.follow(&Write::LeaseRemove(LeaseId(id)), now),
                    2 => expired = table.expired(now),
                    3 => table.expiry_failed(&expired),
                    4 => for LeaseDeadline { id, deadline } in table.checkpoint(now).unwrap_or_default() {
                        table.follow(&Write::LeaseSet(lease(id.0, 60, deadline.0)), now);
                    },
                    _ => drop(table.keep_alive(LeaseId(id), now)),
                }

                let living = || table.leases.iter().filter(|(_, entry)| !entry.expiring);
                let by_deadline: BTreeSet<_> = living().map(|(id, entry)| (entry.deadline, *id)).collect();
                prop_assert_eq!(&table.by_deadline, &by_deadline);
                let by_lag: BTreeSet<_> = living().filter_map(|(id, entry)| Some((entry.lag()?, *id))).collect();
                prop_assert_eq!(&table.by_lag, &by_lag);
                prop_assert_eq!(table.checkpoint(now), checkpoint_by_scan(&table, now));
            }
        }
    }
}
