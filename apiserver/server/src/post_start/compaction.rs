//! Compaction of the store's history, by one of the masters (apiserver `storage/etcd3/compact.go`).
//!
//! Taking a turn is a write, which a full store rejects, and compacting is the way out of a full store. So under NOSPACE every
//! master compacts without a turn, and keeps no history. Upstream has no such way out. Before that, a master through which
//! [much was rewritten](xebec_apiserver_core::space) compacts without a turn too, and keeps a few seconds.
//!
//! Neither leaves the journal much time, so both first let this server's recorder catch up. The other masters fill theirs from it.

use crate::journal::Journal;
use crate::storage::Pipeline;
use crate::store::{Compare, Outcome, Store, StoreError, Txn};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use xebec_apiserver_core::space::RECENT_PERIOD;

/// Interval of compactions.
const INTERVAL: Duration = Duration::from_secs(150);
/// Intervals that a revision stays readable: upstream's five minutes. It is gone one interval later, well before the ten
/// minutes after which clients may count on that.
const RETAINED_INTERVALS: usize = 2;
/// Upstream's key: the server that advances it compacts, so that stock API servers on the same store take turns with ours.
const KEY: &str = "compact_rev_key";
/// The bounds of the interval at which the store's size and alarms are read. It is short while much is written.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The history that an early compaction keeps, so that no watch cache has to list again.
const RETAINED_EARLY: Duration = Duration::from_secs(10);

/// Compacts for ever.
pub async fn compact(pipeline: Arc<Pipeline>, journal: Option<Arc<Journal>>) {
    tokio::join!(
        compact_in_turns(&pipeline),
        compact_while_short(&pipeline, journal.as_deref()),
        age_recent_writes(&pipeline)
    );
}

async fn age_recent_writes(pipeline: &Pipeline) {
    let mut ticks = crate::ticks::interval(RECENT_PERIOD);
    loop {
        ticks.tick().await;
        pipeline.space.ledger().end_period();
    }
}

async fn compact_while_short(pipeline: &Pipeline, journal: Option<&Journal>) {
    let store = &pipeline.objects.store;
    let mut compacted = 0;
    let mut compacted_at = Instant::now();
    // The store's revision when the ledger was last told of a compaction.
    let mut noted = 0;
    let mut revisions = RecentRevisions::default();
    loop {
        sleep(POLL_INTERVAL_MIN).await;
        let Ok((usage, revision)) = store.usage().await else {
            sleep(POLL_INTERVAL_MAX).await;
            continue;
        };
        pipeline.space.ledger().set_store_usage(usage);

        let retained = revisions.add(Instant::now(), revision).filter(|retained| *retained > compacted);
        let is_needed = pipeline.space.ledger().needs_compaction();
        let is_due = compacted_at.elapsed() >= POLL_INTERVAL_MAX;
        let result = match retained {
            _ if is_due && usage.is_full => Some(compact_all(store, journal, compacted).await),
            Some(retained) if is_due && is_needed => Some(compact_early(store, journal, retained).await),
            _ => None,
        };

        match result {
            Some(Ok(reached)) => {
                (compacted, compacted_at) = (reached, Instant::now());
                if compacted >= noted {
                    noted = revision;
                    pipeline.space.ledger().note_compaction();
                }
                continue;
            }
            Some(Err(error)) => tracing::warn!(%error, "failed to compact the store, which is short of space"),
            None => {}
        }
        timeout(POLL_INTERVAL_MAX, pipeline.space.measurement_needed()).await.ok();
    }
}

/// The store's revisions over the last [`RETAINED_EARLY`], and the one before.
#[derive(Default)]
struct RecentRevisions(VecDeque<(Instant, i64)>);

impl RecentRevisions {
    /// Returns the latest one that is old enough to compact to.
    fn add(&mut self, now: Instant, revision: i64) -> Option<i64> {
        self.0.push_back((now, revision));

        let is_old = |(seen, _): &&(Instant, i64)| now.duration_since(*seen) >= RETAINED_EARLY;
        while self.0.get(1).filter(is_old).is_some() {
            self.0.pop_front();
        }
        self.0.front().filter(is_old).map(|(_, revision)| *revision)
    }
}

/// A journal that does not catch up delays it by a few seconds.
async fn compact_when_recorded(store: &Store, journal: Option<&Journal>, revision: i64) -> Result<(), StoreError> {
    if let Some(journal) = journal {
        journal.until_recorded(revision).await;
    }
    store.compact(revision).await
}

async fn compact_early(store: &Store, journal: Option<&Journal>, revision: i64) -> Result<i64, StoreError> {
    compact_when_recorded(store, journal, revision).await?;
    tracing::warn!(revision, "the store is short of space; compacted its history early");
    Ok(revision)
}

/// Compacts up to the current revision, unless that is `compacted`, and returns it.
async fn compact_all(store: &Store, journal: Option<&Journal>, compacted: i64) -> Result<i64, StoreError> {
    let revision = store.current_revision().await?;
    if revision != compacted {
        compact_when_recorded(store, journal, revision).await?;
        tracing::warn!(revision, "the store is full; compacted all its history");
    }
    Ok(revision)
}

async fn compact_in_turns(pipeline: &Pipeline) {
    let store = &pipeline.objects.store;
    let mut turn = 0;
    // The revision at each of the last rounds, the oldest first; 0 before the start.
    let mut revisions = [0; RETAINED_INTERVALS];
    loop {
        sleep(INTERVAL).await;
        pipeline.space.ledger().note_compaction();
        match step(store, turn, revisions[0]).await {
            Ok((next_turn, now)) => {
                turn = next_turn;
                revisions[0] = now;
                revisions.rotate_left(1);
            }
            Err(error) => tracing::warn!(%error, "failed to compact the store"),
        }
    }
}

/// One round; `turn` is the key's revision as last seen, `revision` the oldest one to keep.
async fn step(store: &Store, turn: i64, revision: i64) -> Result<(i64, i64), StoreError> {
    let txn = Txn {
        checks: vec![Compare::Unchanged { key: KEY.into(), mod_revision: turn }],
        puts: vec![(KEY.into(), Bytes::from(revision.to_string()))],
        ..Txn::default()
    };
    match store.commit(&txn).await? {
        Outcome::Committed(now) => {
            if revision > 0 {
                store.compact(revision).await?;
                tracing::debug!(revision, "compacted the store");
            }
            Ok((now, now))
        }
        // Another master has taken this turn.
        Outcome::Failed(current) => {
            let turn = current.first().and_then(Option::as_ref).map_or(0, |kv| kv.mod_revision);
            Ok((turn, store.current_revision().await?))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_compaction_keeps_the_last_seconds() {
        let start = Instant::now();
        let mut revisions = RecentRevisions::default();
        let retained =
            [0, 4, 9, 11, 15, 60].map(|second| revisions.add(start + Duration::from_secs(second), second as i64 + 100));

        assert_eq!(retained, [None, None, None, Some(100), Some(104), Some(115)]);
    }
}
