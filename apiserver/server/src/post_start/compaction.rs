//! Compaction of the store's history, by one of the masters (apiserver `storage/etcd3/compact.go`).
//!
//! Taking a turn is a write, which a full store rejects, and compacting is the way out of a full store. So under NOSPACE every
//! master compacts without a turn, and keeps no history. Upstream has no such way out.

use crate::store::{Compare, Outcome, Store, StoreError, Txn};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// Interval of compactions.
const INTERVAL: Duration = Duration::from_secs(150);
/// Intervals that a revision stays readable: upstream's five minutes. It is gone one interval later, well before the ten
/// minutes after which clients may count on that.
const RETAINED_INTERVALS: usize = 2;
/// Upstream's key: the server that advances it compacts, so that stock API servers on the same store take turns with ours.
const KEY: &str = "compact_rev_key";
/// Interval at which the store's alarms are read.
const ALARM_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Compacts for ever.
pub async fn compact(store: Arc<Store>) {
    tokio::join!(compact_in_turns(&store), compact_while_full(&store));
}

async fn compact_while_full(store: &Store) {
    let mut compacted = 0;
    loop {
        tokio::time::sleep(ALARM_POLL_INTERVAL).await;
        if !store.is_full().await.unwrap_or(false) {
            continue;
        }

        match compact_all(store, compacted).await {
            Ok(revision) => compacted = revision,
            Err(error) => tracing::warn!(%error, "failed to compact the full store"),
        }
    }
}

/// Compacts up to the current revision, unless that is `compacted`, and returns it.
async fn compact_all(store: &Store, compacted: i64) -> Result<i64, StoreError> {
    let revision = store.current_revision().await?;
    if revision != compacted {
        store.compact(revision).await?;
        tracing::warn!(revision, "the store is full; compacted all its history");
    }
    Ok(revision)
}

async fn compact_in_turns(store: &Store) {
    let mut turn = 0;
    // The revision at each of the last rounds, the oldest first; 0 before the start.
    let mut revisions = [0; RETAINED_INTERVALS];
    loop {
        tokio::time::sleep(INTERVAL).await;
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
