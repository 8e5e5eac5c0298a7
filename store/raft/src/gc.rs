//! Background cleanup: purges the Raft log, removes compacted versions and builds the count index.

use std::{error::Error, future::poll_fn, io, time::Duration};

use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use xebec_store_core::{AlarmKind, ReadView};
use xebec_store_disk::{COMPACTION_STEP_EVENTS_MAX, CompactionStep};

use crate::{
    blocking::{blocking, periodic_yield},
    node::raft_node::RaftNode,
    storage::disk_space::disk_error,
    types::TypeConfig,
};

/// Maximum interval between removal steps. A step takes about a millisecond of CPU and disk, which writes also need. At
/// 8 ms, three members on two cores spent a third of a core on it.
const CLEANING_PERIOD_MAX: Duration = Duration::from_millis(50);
/// Target time for removing a compaction's versions: before kube-apiserver compacts again, every five minutes. A large
/// backlog shortens the step interval, so that removal keeps up.
const CLEANING_GOAL: Duration = Duration::from_secs(240);
/// How long a step yields to other threads. It then runs to completion, so that removal also progresses on a saturated
/// machine.
const YIELD_TIME_MAX: Duration = Duration::from_millis(10);
/// Step interval of a physical compaction under concurrent writes. It leaves them most of a core.
const AWAITED_PERIOD: Duration = Duration::from_millis(8);
/// Timeout of one step of a physical compaction. RocksDB accepts writes again 5 to 10 s after disk space returns.
const AWAITED_STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Removed versions that justify a flush. Fewer wait for the next regular one.
const CLEANED_VERSIONS_FLUSHED: u64 = 10_000;
/// Pause between counting two blocks of keys. With 1 KiB values a block takes about as long to read, so 20 GB are
/// counted in a few minutes with the disk idle half the time.
const COUNTING_REST: Duration = Duration::from_millis(10);
/// Timeout for making the keyspace durable.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a leader keeps the entries that a follower lacks: enough for a restart. While large values are rewritten in a loop, the
/// usual retention lasts less than a second, and the history grows as fast as a snapshot of it could be sent.
const FOLLOWER_WAIT_MAX: Duration = Duration::from_secs(20);

/// Purges the Raft log, removes compacted versions and maintains the count index.
#[derive(Clone)]
pub(crate) struct GarbageCollector {
    pub node: RaftNode,
}

impl GarbageCollector {
    /// Makes the keyspace durable and purges the log, when the log has grown.
    pub async fn purge_log(self) {
        let mut follower_wait = FollowerWait::default();
        let mut waits_until = None;
        loop {
            let grown = self.node.machine().log_grown.notified();
            match waits_until {
                Some(until) => timeout_at(until, grown).await.unwrap_or_default(),
                None => grown.await,
            }

            let applied = *self.node.feed().applied().borrow();
            if self.node.raft().trigger().snapshot().await.is_err() {
                return;
            }

            let covered = |metrics: &openraft::RaftMetrics<TypeConfig>| {
                metrics.snapshot.is_some_and(|snapshot| snapshot.index >= applied)
            };
            let waited = self.node.raft().wait(Some(SNAPSHOT_TIMEOUT)).metrics(covered, "a snapshot").await;

            let retention = &self.node.machine().retention;
            let alarms = self.node.machine().keyspace.view().alarms();
            let is_short = alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);

            let is_behind = !retention.is_for_small_disk()
                && waited.as_ref().is_ok_and(|metrics| self.would_need_snapshot(metrics));
            waits_until = follower_wait.until(is_behind, Instant::now());
            let is_needed = waits_until.is_some() || self.node.counts().snapshots_sending.get() > 0;
            let kept_bytes =
                if is_needed && !is_short { retention.log_kept_sending_bytes } else { retention.log_kept_bytes };

            match (waited, self.node.machine().log.purgeable(kept_bytes)) {
                (Ok(_), Some(upto)) => {
                    if self.node.raft().trigger().purge_log(upto.min(applied)).await.is_err() {
                        return;
                    }
                }
                (Ok(_), None) => {}
                (Err(error), _) => tracing::warn!(%error, "failed to purge the Raft log"),
            }
        }
    }

    /// Whether this member leads, and a follower would need a snapshot after a usual purge.
    fn would_need_snapshot(&self, metrics: &openraft::RaftMetrics<TypeConfig>) -> bool {
        let machine = self.node.machine();
        let Some(upto) = machine.log.purgeable(machine.retention.log_kept_bytes) else { return false };

        let mut matched = metrics.replication.iter().flat_map(|by_member| by_member.values());
        matched.any(|last| last.as_ref().is_none_or(|last| last.index < upto))
    }

    /// Requests a keyspace flush and a log purge, to free disk space.
    pub fn purge_log_soon(&self) {
        self.node.machine().log_grown.notify_one();
    }

    /// Removes old versions after compactions, in steps.
    pub async fn clean_keyspace(self) {
        let mut flushed = 0;
        let mut pace = Pace::EASY;

        loop {
            let keyspace = self.node.keyspace();
            // Under NOSPACE there are no writes to delay, and clients are waiting for the space.
            let is_awaited = keyspace.view().alarms().iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
            pace.keep_up_with(keyspace.revisions_to_clean());
            let patience = if is_awaited { Duration::ZERO } else { pace.period(COMPACTION_STEP_EVENTS_MAX) };

            let begun = Instant::now();
            match self.clean_step(patience.min(YIELD_TIME_MAX)).await {
                Ok(CompactionStep::More { .. }) if is_awaited => {}
                Ok(CompactionStep::More { looked_at, .. }) => sleep_until(begun + pace.period(looked_at)).await,
                Ok(CompactionStep::Done) => {
                    pace = Pace::EASY;
                    // Includes versions removed by a physical compaction.
                    let removed = keyspace.removed_versions();
                    if removed - flushed >= CLEANED_VERSIONS_FLUSHED {
                        flushed = removed;
                        self.flush_removals().await;
                    }

                    self.node.machine().compacted.notified().await;
                }
                Err(error) => {
                    tracing::error!(error = &error as &dyn Error, "failed to remove compacted versions");
                    self.node.machine().compacted.notified().await;
                }
            }
        }
    }

    /// Removes all compacted versions for a physical compaction. Writes have priority: it pauses after each step that
    /// ran concurrently with one. Only if there were no writes at all does it also run a RocksDB compaction to free the
    /// space at once. etcd promises only the removal (`CompactionRequest.physical` in its `rpc.proto`).
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if a step waited 30 s for the disk or for space, [`io::ErrorKind::StorageFull`] if
    /// the member stops meanwhile, or the disk's error. The compaction stays in effect, and the rest is removed in the
    /// background.
    pub async fn clean_keyspace_now(&self) -> io::Result<()> {
        let revision = || self.node.keyspace().view().current_revision();
        let begun_at = revision();
        let mut seen = begun_at;

        loop {
            let next_step = Instant::now() + AWAITED_PERIOD;
            if timeout(AWAITED_STEP_TIMEOUT, self.clean_step(YIELD_TIME_MAX)).await?? == CompactionStep::Done {
                break;
            }

            let latest = revision();
            if std::mem::replace(&mut seen, latest) != latest {
                sleep_until(next_step).await;
            }
        }

        if revision() == begun_at {
            let keyspace = self.node.keyspace().clone();
            blocking(move || keyspace.reclaim()).await?;
        }
        Ok(())
    }

    /// Flushes without purging the log. A purge would checksum all new SST files and delay appends for a few fsyncs,
    /// and frees no compacted data.
    async fn flush_removals(&self) {
        let keyspace = self.node.keyspace().clone();
        if let Ok(Err(error)) = blocking(move || keyspace.flush_removals()).await {
            tracing::warn!(%error, "failed to flush after compaction; disk space is freed at the next flush");
        }
    }

    /// Runs one removal step. Like every keyspace write, it waits while the disk is full.
    async fn clean_step(&self, patience: Duration) -> io::Result<CompactionStep> {
        let attempt = || {
            let machine = self.node.machine().clone();
            let step = move || {
                machine.space_waiters.check_simulated_full()?;
                machine.keyspace.compact_step_pausing(periodic_yield(patience)).map_err(disk_error)
            };
            async move { blocking(step).await? }
        };
        self.node.machine().space_waiters.wait_for_space(attempt).await
    }

    /// Counts keys block by block for the count index, all of them after a start, so that Ranges do not have to.
    pub async fn count_keys(self) {
        loop {
            let keyspace = self.node.keyspace().clone();
            poll_fn(|context| keyspace.poll_uncounted(context)).await;
            match blocking(move || keyspace.count_block()).await {
                Ok(Ok(())) => {}
                // Logged once: counting stays off until a snapshot replaces the corrupt files.
                Ok(Err(error)) => tracing::error!(%error, "failed to build the count index; range counts may be slow"),
                Err(error) => {
                    tracing::error!(%error, "count index task stopped; range counts may be slow");
                    return;
                }
            }
            tokio::time::sleep(COUNTING_REST).await;
        }
    }
}

/// The end of the wait for followers, counted from when one was first found behind.
#[derive(Default)]
struct FollowerWait(Option<Instant>);

impl FollowerWait {
    /// Until when the log is kept for them; `None` if it is not.
    fn until(&mut self, is_behind: bool, now: Instant) -> Option<Instant> {
        self.0 = is_behind.then_some(self.0.unwrap_or(now + FOLLOWER_WAIT_MAX));
        self.0.filter(|until| now < *until)
    }
}

/// The pace of removal. It never slows before the backlog is gone. A pace proportional to the remainder would have to
/// start several times faster, and write latency suffers from the peak.
struct Pace {
    /// The time budget per change.
    for_change: Duration,
}

impl Pace {
    const EASY: Pace = Pace { for_change: CLEANING_PERIOD_MAX };

    /// Speeds up, if needed, for a backlog of `revisions`.
    fn keep_up_with(&mut self, revisions: u64) {
        self.for_change = self.for_change.min(CLEANING_GOAL.div_f64(revisions.max(1) as f64));
    }

    /// The interval from the start of a step of `changes` to the start of the next.
    fn period(&self, changes: usize) -> Duration {
        self.for_change.mul_f64(changes as f64).min(CLEANING_PERIOD_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_waited_for_once_until_it_has_caught_up() {
        let start = Instant::now();
        let mut wait = FollowerWait::default();
        let mut until = |is_behind: bool, second: u64| {
            wait.until(is_behind, start + Duration::from_secs(second)).map(|end| (end - start).as_secs())
        };

        assert_eq!([until(false, 0), until(true, 1), until(true, 20)], [None, Some(21), Some(21)]);
        assert_eq!([until(true, 21), until(true, 90)], [None, None]);
        assert_eq!([until(false, 91), until(true, 92)], [None, Some(112)]);
    }

    fn period(pace: &mut Pace, revisions: u64, changes: usize) -> Duration {
        pace.keep_up_with(revisions);
        pace.period(changes)
    }

    #[test]
    fn a_large_backlog_is_removed_in_time_at_an_even_pace() {
        // The second is five minutes of 30,000 puts a second, and the third has values of 100 kB.
        for (revisions, changes) in [(1_000_000, 100), (9_000_000, 100), (30_000, 3)] {
            let mut pace = Pace::EASY;
            let left = (1..=revisions).rev().step_by(changes);
            let periods: Vec<_> = left.map(|left| period(&mut pace, left, changes)).collect();
            assert_eq!(periods.first(), periods.last());
            let time: Duration = periods.iter().sum();
            assert!(time.abs_diff(CLEANING_GOAL) < CLEANING_GOAL / 100, "{time:?}");
        }
    }

    #[test]
    fn a_small_backlog_is_removed_slowly_until_it_grows() {
        let mut pace = Pace::EASY;
        assert_eq!(period(&mut pace, 0, 100), CLEANING_PERIOD_MAX);
        assert_eq!(period(&mut pace, 4_000, 1), CLEANING_PERIOD_MAX);
        assert_eq!(period(&mut pace, 400_000, 100), CLEANING_PERIOD_MAX);
        assert!(period(&mut pace, 9_000_000, 100) < Duration::from_millis(3));
    }
}
