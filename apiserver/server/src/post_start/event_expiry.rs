//! Deletes Events that have not changed for `--event-ttl`.
//!
//! An Event's age follows from its revision, and from when this server saw the store at that revision. Unlike upstream's
//! leases, that needs nothing at the time of the write, and so covers Events from a backup or an earlier release.

use crate::objects::Objects;
use crate::store::{Compare, Store, StoreError, Txn, prefix_end};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Rounds in one TTL. An Event outlives its TTL by at most one.
const ROUNDS: u32 = 6;
/// Events of one read and one transaction; etcd allows 128 operations.
const PAGE_KEYS: i64 = 100;

/// Runs for ever.
pub async fn expire_events(objects: Arc<Objects>, ttl: Duration) {
    let events = objects.registry.preferred("", "events").expect("Events are built in");
    let prefix = objects.prefix_of(events);

    // The store's revision at each of the last rounds, the oldest first.
    let mut revisions = VecDeque::new();
    loop {
        tokio::time::sleep(ttl / ROUNDS).await;
        if let Ok(revision) = objects.store.current_revision().await {
            revisions.push_back(revision);
        }

        if revisions.len() > ROUNDS as usize
            && let Some(revision) = revisions.pop_front()
            && let Err(error) = delete_up_to(&objects.store, &prefix, revision).await
        {
            tracing::warn!(%error, "failed to delete expired Events");
        }
    }
}

async fn delete_up_to(store: &Store, prefix: &str, revision: i64) -> Result<(), StoreError> {
    // Or it would cover the custom resources of a group such as events.example.com.
    assert!(prefix.ends_with('/'), "{prefix} is not the prefix of one resource");

    let end = prefix_end(prefix.as_ref());
    let mut start = prefix.as_bytes().to_vec();
    loop {
        let page = store.list(&start, &end, PAGE_KEYS, 0).await?;
        let mut txn = Txn::default();
        for kv in page.kvs.iter().filter(|kv| kv.mod_revision <= revision) {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            txn.checks.push(Compare::Unchanged { key: key.clone(), mod_revision: kv.mod_revision });
            txn.deletes.push(key);
        }
        // If a client or another master was faster, the next round deletes the rest.
        if !txn.deletes.is_empty() {
            store.commit(&txn).await?;
        }

        match page.kvs.last() {
            Some(last) if page.more => start = [&last.key[..], b"\0"].concat(),
            _ => return Ok(()),
        }
    }
}
