//! The client of the store: etcd v3 gRPC with fail-over among endpoints, compare-and-set transactions, watches, leases.

mod attempt;
mod attribution;
mod batched_commits;
mod batched_reads;
mod changes;
mod client;
mod commit;
mod epoch;
mod lease;
mod timeouts;
mod txn;
mod watch;
mod write_outcome;

pub use attribution::{OWN_USER, own_author};
pub use batched_reads::BatchedReads;
pub use changes::{Changes, Head};
pub use client::{Kv, Store, StoreConfig, prefix_end};
pub use commit::Timing;
pub use lease::LeaseHold;
pub use timeouts::Timeouts;
pub use txn::{Compare, Outcome, Txn};
pub use watch::{StoreEvent, StoreWatch, WatchItem};

use crate::encryption::EncryptionError;

/// etcd's message for a write under its NOSPACE alarm.
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// The spans of a read and of a commit, each with its retries and its wait for a batch.
const RANGE_SPAN: &str = "etcdserverpb.KV/Range";
const TXN_SPAN: &str = "etcdserverpb.KV/Txn";

/// Failure of a store request, by what the caller may do next.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// No endpoint responded; the request changed nothing.
    #[error("the store is not available: {0}")]
    Unavailable(String),
    /// The request may or may not have been committed.
    #[error("the store did not acknowledge the request, which may have been committed: {0}")]
    Ambiguous(String),
    /// The revision asked for has been compacted.
    #[error("the requested revision has been compacted")]
    Compacted,
    /// The request is larger than the store accepts.
    #[error("the request is too large for the store: {0}")]
    TooLarge(String),
    /// The store rejected the request, and would reject a retry.
    #[error("the store rejected the request: {0}")]
    Refused(String),
    /// The store has raised NOSPACE. Nothing was changed.
    #[error("{NO_SPACE}")]
    NoSpace,
    /// A value could not be encrypted or decrypted. Nothing was changed.
    #[error("{0}")]
    Encryption(String),
}

impl From<EncryptionError> for StoreError {
    fn from(error: EncryptionError) -> Self {
        Self::Encryption(error.to_string())
    }
}

#[cfg(test)]
mod tests;
