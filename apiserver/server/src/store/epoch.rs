//! The epoch of an API server: a fencing key that makes it safe to retry a transaction whose outcome is unknown.
//!
//! A create is guarded by "the key does not exist", which becomes true again when the object is deleted. An attempt that is
//! stuck in a paused member or a partitioned connection could therefore be applied after its retry was acknowledged and the
//! object deleted, and resurrect it. So creates also compare the revision of a key that belongs to this API server, and that
//! key is written before a retry: the lost attempt was applied before that write, or never will be, and the object's
//! [history](super::write_outcome) shows which. Stock API servers return an error instead: etcd's client
//! (`client/v3/retry_interceptor.go`) retries only what was certainly not sent.

use super::StoreError;
use super::attempt::within_timeout;
use super::client::{MESSAGE_BYTES_MAX, ROUND_PAUSE, Store, refusal};
use super::txn::Compare;
use bytes::Bytes;
use std::sync::atomic::{AtomicI64, Ordering};
use tokio::sync::Mutex;
use tokio::time::Instant;
use xebec_proto::etcdserverpb::PutRequest;
use xebec_proto::etcdserverpb::kv_client::KvClient;

/// Prefix of the epoch keys; there is one for each API server address.
const PREFIX: &str = "/xebec.io/apiservers/";
/// Not read from the store yet.
const UNKNOWN: i64 = -1;

/// How an attempt's epoch compares with the store's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It is the same.
    Same,
    /// The store's is later: attempts were fenced meanwhile.
    Moved,
    /// The store's is earlier: the store was restored from a snapshot, or the key deleted.
    Forgotten,
}

fn compare(made_under: i64, now: i64) -> Standing {
    match now.cmp(&made_under) {
        std::cmp::Ordering::Equal => Standing::Same,
        std::cmp::Ordering::Greater => Standing::Moved,
        std::cmp::Ordering::Less => Standing::Forgotten,
    }
}

/// The revision at which this API server last fenced lost attempts; 0 if it never has.
pub(super) struct Epoch {
    key: String,
    revision: AtomicI64,
    moving: Mutex<()>,
}

impl Epoch {
    pub(super) fn new(identity: &str) -> Self {
        Self { key: format!("{PREFIX}{identity}"), revision: AtomicI64::new(UNKNOWN), moving: Mutex::new(()) }
    }

    /// What a transaction under this epoch has to compare.
    pub(super) fn check(&self, epoch: i64) -> Compare {
        Compare::Unchanged { key: self.key.clone(), mod_revision: epoch }
    }

    /// The epoch that transactions are to be made under.
    pub(super) async fn current(&self, store: &Store) -> Result<i64, StoreError> {
        if self.revision.load(Ordering::Acquire) == UNKNOWN {
            let (found, _) = store.get(&self.key).await?;
            self.rise(found.map_or(0, |kv| kv.mod_revision));
        }
        Ok(self.revision.load(Ordering::Acquire))
    }

    /// Compares with the epoch in an attempt's response, and adopts that if it is later. An earlier one must not be adopted:
    /// attempts under it may have been retried in the history that was lost. [`Self::move_on`] writes a new one instead.
    pub(super) fn compare(&self, made_under: i64, now: i64) -> Standing {
        self.rise(now);
        compare(made_under, now)
    }

    fn rise(&self, revision: i64) {
        self.revision.fetch_max(revision, Ordering::AcqRel);
    }

    /// Fences every attempt made under `lost`: each was applied before the returned revision, or never will be. Attempts that
    /// were lost together share one write.
    ///
    /// The write's revision is the new epoch, even if it is lower, as after a restore. It differs from the old one in any
    /// case, and within one history no revision occurs twice.
    pub(super) async fn move_on(&self, store: &Store, lost: i64, deadline: Instant) -> Result<i64, StoreError> {
        let late = |_| StoreError::Ambiguous("timed out fencing a write with an unknown outcome".into());
        let _moving = tokio::time::timeout_at(deadline, self.moving.lock()).await.map_err(late)?;

        let mut attempts = 0usize;
        loop {
            let now = self.revision.load(Ordering::Acquire);
            // Another request may have advanced it while this one waited.
            if now != lost {
                return Ok(now);
            }
            let (index, channel) = store.channel();
            attempts += 1;
            // Unconditional: if it is applied late, other writes merely read the epoch again.
            let put = PutRequest { key: Bytes::copy_from_slice(self.key.as_bytes()), ..Default::default() };
            let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let status = match within_timeout(store.timeouts.attempt(), put, |request| client.put(request)).await {
                Ok(response) => {
                    let revision = response.header.map_or(0, |header| header.revision);
                    store.saw(revision);
                    self.revision.store(revision, Ordering::Release);
                    return Ok(revision);
                }
                Err(status) => status,
            };
            if let Some(error) = refusal(&status) {
                return Err(error);
            }
            store.turn_from(index);
            if Instant::now() >= deadline {
                return Err(StoreError::Ambiguous(status.message().to_owned()));
            }
            if attempts.is_multiple_of(store.endpoints.len()) {
                tokio::time::sleep(ROUND_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_before_the_one_that_an_attempt_was_made_under_is_a_lost_one() {
        assert_eq!(compare(0, 0), Standing::Same);
        assert_eq!(compare(7, 9), Standing::Moved);
        assert_eq!(compare(0, 9), Standing::Moved);
        assert_eq!(compare(9, 7), Standing::Forgotten);
        assert_eq!(compare(9, 0), Standing::Forgotten);
    }
}
