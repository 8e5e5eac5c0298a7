//! What keeps log and keyspace short, and the keys counted.

use std::{error::Error, future::poll_fn, io, time::Duration};

use tokio::time::{Instant, sleep_until, timeout};
use xebec_store_core::{AlarmKind, ReadView};
use xebec_store_disk::{COMPACTION_STEP_EVENTS_MAX, CompactionStep};

use crate::{
    blocking::{blocking, periodic_yield},
    node::raft_node::RaftNode,
    storage::disk_space::disk_error,
    types::TypeConfig,
};

/// Longest time from one step of removing old versions to the next, so that writes get the processor and the disk: a step takes about
/// one millisecond of both. With 8 ms, three members on two cores kept a third of a core busy for nothing that anybody waits for.
const CLEANING_PERIOD_MAX: Duration = Duration::from_millis(50);
/// Within this time what was compacted should be removed: before kube-apiserver compacts again, which it does every five minutes. Where that
/// is much, steps follow each other sooner, so that versions do not come faster than they go.
const CLEANING_GOAL: Duration = Duration::from_secs(240);
/// For so long at most a step gives way to other threads. Then it runs to its end: where no core is ever free, versions must go, too.
const YIELD_TIME_MAX: Duration = Duration::from_millis(10);
/// From one step of a client's physical compaction to the next while there are writes: a step's millisecond leaves them most of a core.
const AWAITED_PERIOD: Duration = Duration::from_millis(8);
/// How long a client's physical compaction waits for a single step. RocksDB takes writes again 5 s after a full disk has room, or 10.
const AWAITED_STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// So many versions removed are worth a flush of their own. Fewer wait for the next one.
const CLEANED_VERSIONS_FLUSHED: u64 = 10_000;
/// Pause between two blocks of keys that are counted. One takes about as long to read where values have 1 KiB: after a start,
/// 20 GB are counted in a few minutes, and the disk is left to others for half of that time.
const COUNTING_REST: Duration = Duration::from_millis(10);
/// How long making the keyspace durable may take.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

/// Purges the Raft log, removes compacted versions and maintains the count index.
#[derive(Clone)]
pub(crate) struct GarbageCollector {
    pub node: RaftNode,
}

impl GarbageCollector {
    /// Makes the keyspace durable and purges the log, when the log has grown.
    pub async fn purge_log(self) {
        loop {
            self.node.machine().log_grown.notified().await;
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
            let kept_bytes = match self.node.counts().snapshots_sending.get() {
                1.. if !is_short => retention.log_kept_sending_bytes,
                _ => retention.log_kept_bytes,
            };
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

    /// Makes the keyspace durable and shortens the log soon, for the space that gives.
    pub fn purge_log_soon(&self) {
        self.node.machine().log_grown.notify_one();
    }

    /// Removes old versions after compactions, in steps.
    pub async fn clean_keyspace(self) {
        let (mut flushed, mut pace) = (0, Pace::EASY);
        loop {
            let keyspace = self.node.keyspace();
            // Whoever waits for space has no writes that could be held up.
            let is_awaited = keyspace.view().alarms().iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
            pace.keep_up_with(keyspace.revisions_to_clean());
            let patience = if is_awaited { Duration::ZERO } else { pace.period(COMPACTION_STEP_EVENTS_MAX) };
            let begun = Instant::now();
            match self.clean_step(patience.min(YIELD_TIME_MAX)).await {
                Ok(CompactionStep::More { .. }) if is_awaited => {}
                Ok(CompactionStep::More { looked_at, .. }) => sleep_until(begun + pace.period(looked_at)).await,
                Ok(CompactionStep::Done) => {
                    pace = Pace::EASY;
                    // What a physical compaction has removed counts, too.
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

    /// Removes all old versions, for whoever has asked for a physical compaction. Writes go first: it rests after each step beside which there was
    /// one. Only where nobody has written at all does it also have the tables written anew, which gives their space back at once and not in
    /// RocksDB's own time. etcd promises the removal and no space (`CompactionRequest.physical` in its `rpc.proto`).
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if a step has waited half a minute for the disk or for room on it, [`io::ErrorKind::StorageFull`] if the
    /// member stops meanwhile, and the disk's. The compaction stands in any case, and what is left is removed at the usual pace.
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

    /// The log is left as it is: shortening it reads all new tables and holds appends for a few fsyncs, and frees nothing that was compacted.
    async fn flush_removals(&self) {
        let keyspace = self.node.keyspace().clone();
        if let Ok(Err(error)) = blocking(move || keyspace.flush_removals()).await {
            tracing::warn!(%error, "failed to flush after compaction; disk space is freed at the next flush");
        }
    }

    /// Removes some old versions. Like every write to the keyspace it waits where the disk is full.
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

    /// Counts keys block by block, after a start all of them, so that no Range has to.
    pub async fn count_keys(self) {
        loop {
            let keyspace = self.node.keyspace().clone();
            poll_fn(|context| keyspace.poll_uncounted(context)).await;
            match blocking(move || keyspace.count_block()).await {
                Ok(Ok(())) => {}
                // It says so once, and has nothing more to count until a checkpoint takes the damaged files' place.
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

/// How soon steps follow each other. It does not slacken before all is removed: a pace that went by what is left would have to begin several
/// times as fast to end in time, and writes feel the fastest.
struct Pace {
    /// The time that one change may take.
    for_change: Duration,
}

impl Pace {
    const EASY: Pace = Pace { for_change: CLEANING_PERIOD_MAX };

    /// So many revisions are to go.
    fn keep_up_with(&mut self, revisions: u64) {
        self.for_change = self.for_change.min(CLEANING_GOAL.div_f64(revisions.max(1) as f64));
    }

    /// How long from the beginning of a step that looks at so many changes to that of the next.
    fn period(&self, changes: usize) -> Duration {
        self.for_change.mul_f64(changes as f64).min(CLEANING_PERIOD_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(pace: &mut Pace, revisions: u64, changes: usize) -> Duration {
        pace.keep_up_with(revisions);
        pace.period(changes)
    }

    #[test]
    fn much_is_removed_in_time_at_an_even_pace() {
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
    fn little_is_removed_at_ease_until_much_is_added() {
        let mut pace = Pace::EASY;
        assert_eq!(period(&mut pace, 0, 100), CLEANING_PERIOD_MAX);
        assert_eq!(period(&mut pace, 4_000, 1), CLEANING_PERIOD_MAX);
        assert_eq!(period(&mut pace, 400_000, 100), CLEANING_PERIOD_MAX);
        assert!(period(&mut pace, 9_000_000, 100) < Duration::from_millis(3));
    }
}
