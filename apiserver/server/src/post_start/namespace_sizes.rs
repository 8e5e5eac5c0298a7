//! Counts the stored bytes of each namespace for the [ledger](xebec_apiserver_core::space), and publishes the largest as metrics.
//!
//! It reads the store, since only the resources that somebody watches have a cache. So it is rare while nothing grows.

use crate::objects::Objects;
use crate::storage::Pipeline;
use crate::store::{StoreError, prefix_end};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use xebec_apiserver_core::space::{NamespaceUsage, Size, charged_namespace};
use xebec_metrics::Gauge;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The bounds of the interval between two counts.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The pause after a count is at least so many times what it took.
const PAUSE_FACTOR: u32 = 20;
const PAGE_KEYS: i64 = 500;
/// The deletion of a namespace of this size is counted at once.
const LARGE_NAMESPACE_BYTES: u64 = 32 << 20;

static STORED: Gauge = Gauge::new("xebec_namespace_stored_bytes", "Bytes of the objects of the ten largest namespaces");
static REWRITTEN: Gauge = Gauge::new(
    "xebec_namespace_rewritten_bytes",
    "Bytes of their versions that were replaced or deleted through this server in the last minutes",
);

/// Runs for ever.
pub async fn count_namespace_sizes(pipeline: Arc<Pipeline>) {
    let mut counted_at = Instant::now();
    let mut pause = Duration::ZERO;
    let mut published = Vec::new();
    let mut missed_one = false;
    loop {
        sleep(POLL_INTERVAL).await;

        // Only once, since objects may have outlived their namespace.
        let misses_one = is_large_one_missing(&published, |name| may_exist(&pipeline.objects, name));
        let was_deleted = misses_one && !missed_one;
        missed_one = misses_one;

        let needs_count = pipeline.space.ledger().needs_count();
        if was_deleted || counted_at.elapsed() >= if needs_count { pause } else { INTERVAL_MAX } {
            let started = Instant::now();
            match count(&pipeline.objects).await {
                Ok(sizes) => pipeline.space.ledger().set_objects(sizes),
                Err(error) => tracing::warn!(%error, "failed to count the namespaces' bytes; retrying"),
            }
            counted_at = Instant::now();
            pause = (started.elapsed() * PAUSE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX);
        }

        let largest = pipeline.space.ledger().report().namespaces;
        publish(&published, &largest);
        published = largest;
    }
}

/// The ledger knows nothing of deletions through another server, and would refuse other namespaces for bytes that are gone.
fn is_large_one_missing(largest: &[NamespaceUsage], exists: impl Fn(&str) -> bool) -> bool {
    largest.iter().any(|usage| usage.memory_bytes >= LARGE_NAMESPACE_BYTES && !exists(&usage.name))
}

fn may_exist(objects: &Objects, namespace: &str) -> bool {
    let Ok(namespaces) = objects.served("", "namespaces") else { return true };
    let cache = objects.cache(namespaces);
    !cache.has_reached(1) || cache.get(namespace).is_some()
}

/// By namespace; objects without one have the empty name.
async fn count(objects: &Objects) -> Result<HashMap<String, Size>, StoreError> {
    let mut by_namespace = HashMap::<String, Size>::new();
    for (prefix, served) in objects.stored_resources() {
        let end = prefix_end(prefix.as_bytes());
        let mut start = prefix.clone().into_bytes();
        loop {
            let page = objects.store.list_encrypted(&start, &end, PAGE_KEYS).await?;
            for kv in &page.kvs {
                let key = String::from_utf8_lossy(&kv.key[prefix.len()..]);
                let namespace = key.split_once('/').filter(|_| served.descriptor.namespaced).unwrap_or_default().0;
                let size = by_namespace.entry(charged_namespace(namespace, &kv.value).into_owned()).or_default();
                *size += Size::of(namespace, &kv.value);
                size.stored_bytes += kv.key.len() as u64;
            }

            match page.kvs.last() {
                Some(last) if page.more => start = [&last.key[..], &[0]].concat(),
                _ => break,
            }
        }
    }
    Ok(by_namespace)
}

fn publish(before: &[NamespaceUsage], now: &[NamespaceUsage]) {
    for gone in before.iter().filter(|old| now.iter().all(|usage| usage.name != old.name)) {
        STORED.remove(&[("namespace", &gone.name)]);
        REWRITTEN.remove(&[("namespace", &gone.name)]);
    }
    for usage in now {
        STORED.set(&[("namespace", &usage.name)], usage.stored_bytes as f64);
        REWRITTEN.set(&[("namespace", &usage.name)], usage.rewritten_bytes as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_deletion_of_a_large_namespace_is_worth_a_count() {
        let usage = |name: &str, memory_bytes| NamespaceUsage { name: name.into(), memory_bytes, ..Default::default() };
        let largest = [usage("large", LARGE_NAMESPACE_BYTES), usage("small", 1_000)];

        assert!(is_large_one_missing(&largest, |name| name != "large"));
        assert!(!is_large_one_missing(&largest, |name| name != "small"));
    }
}
