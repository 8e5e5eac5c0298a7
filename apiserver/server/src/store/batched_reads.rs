//! One linearizable read for the keys of many requests.
//!
//! A request may take the result of any read that begins after it has arrived. So while one read is in flight, all
//! newcomers wait for the next one together.

use super::{Kv, Store, StoreError};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Keys in one transaction; well below etcd's default `--max-txn-ops`.
const KEYS_MAX: usize = 16;
/// A longer key is read alone: it comes from a client, and the store might reject the whole transaction for it.
const KEY_BYTES_MAX: usize = 1024;

type Waiter = oneshot::Sender<Result<Option<Kv>, StoreError>>;

/// Point reads that share their round trips.
pub struct BatchedReads {
    store: Arc<Store>,
    /// The keys of the read that has not begun yet: at most a few for each request in flight.
    next: Mutex<BTreeMap<String, Vec<Waiter>>>,
    in_flight: tokio::sync::Mutex<()>,
}

impl BatchedReads {
    /// Reads from `store`.
    pub fn new(store: Arc<Store>) -> Arc<Self> {
        Arc::new(Self { store, next: Mutex::default(), in_flight: tokio::sync::Mutex::default() })
    }

    /// The value of a key, from a read that begins after this call.
    pub async fn get(self: &Arc<Self>, key: &str) -> Result<Option<Kv>, StoreError> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(self.store.get(key).await?.0);
        }

        let span = xebec_traces::child(xebec_traces::SpanKind::Client, super::RANGE_SPAN);
        let found = self.join(key).await.unwrap_or_else(|_| Err(StoreError::Unavailable("a read was aborted".into())));
        span.end(found.as_ref().err());

        let mut found = found?;
        // Here, so that a slow or failing decryption holds up no other request.
        if let Some(kv) = &mut found {
            kv.decrypt(&self.store.encryption).await?;
        }
        Ok(found)
    }

    fn join(self: &Arc<Self>, key: &str) -> oneshot::Receiver<Result<Option<Kv>, StoreError>> {
        let (waiter, result) = oneshot::channel();
        let mut next = self.next.lock();

        if next.is_empty() {
            // A task of its own, so that a read depends on no caller's turn or cancellation.
            tokio::spawn(Arc::clone(self).read_next());
        }
        next.entry(key.to_owned()).or_default().push(waiter);
        result
    }

    async fn read_next(self: Arc<Self>) {
        let _in_flight = self.in_flight.lock().await;
        self.store.backlog.until_empty().await;

        let mut waiting = Vec::from_iter(std::mem::take(&mut *self.next.lock()));
        futures::future::join_all(waiting.chunks_mut(KEYS_MAX).map(|batch| self.read(batch))).await;
    }

    async fn read(&self, batch: &mut [(String, Vec<Waiter>)]) {
        let keys: Vec<&str> = batch.iter().map(|(key, _)| key.as_str()).collect();
        let values = self.store.get_encrypted(&keys).await;
        for (index, (_, waiters)) in batch.iter_mut().enumerate() {
            for waiter in waiters.drain(..) {
                let value = values.as_ref().map(|values| values[index].clone()).map_err(StoreError::clone);
                // A request that was cancelled has left.
                drop(waiter.send(value));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Txn;
    use crate::testing::RunningStore;
    use bytes::Bytes;

    async fn put(store: &Store, key: &str, value: &str) {
        let puts = vec![(key.to_owned(), Bytes::from(value.to_owned()))];
        store.commit(&Txn { puts, ..Txn::default() }).await.unwrap();
    }

    #[tokio::test]
    async fn every_caller_gets_the_value_of_its_own_key() {
        let (running, _) = RunningStore::start().await;
        let store = Arc::new(crate::testing::client(vec![running.url.clone()]));
        let keys: Vec<_> = (0..3 * KEYS_MAX).map(|number| format!("/r/{number}")).collect();
        for key in keys.iter().step_by(2) {
            put(&store, key, key).await;
        }
        let reads = BatchedReads::new(store);
        let too_long = "k".repeat(4 << 20);
        let all = futures::future::join_all(keys.iter().chain(&keys).map(|key| reads.get(key)));
        let (found, _rejected) = tokio::join!(all, reads.get(&too_long));
        for (index, (key, found)) in keys.iter().cycle().zip(found).enumerate() {
            assert_eq!(found.unwrap().map(|kv| kv.value), (index % 2 == 0).then(|| key.clone().into()), "{key}");
        }
    }

    #[tokio::test]
    async fn a_caller_waits_for_the_read_in_flight_and_then_reads_anew() {
        let (running, _) = RunningStore::start().await;
        let store = Arc::new(crate::testing::client(vec![running.url.clone()]));
        let reads = BatchedReads::new(Arc::clone(&store));
        put(&store, "/r/a", "old").await;
        assert_eq!(reads.get("/r/a").await.unwrap().unwrap().value, "old");
        let in_flight = reads.in_flight.lock().await;
        let first = reads.join("/r/a");
        let second = reads.join("/r/a");
        put(&store, "/r/a", "new").await;
        assert_eq!(reads.next.lock()["/r/a"].len(), 2, "they share the next read");
        drop(in_flight);
        for waiter in [first, second] {
            assert_eq!(waiter.await.unwrap().unwrap().unwrap().value, "new");
        }
    }
}
