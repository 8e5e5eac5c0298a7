//! A candidate's key in the queue of a lock or election.

use bytes::Bytes;
use tonic::Status;
use xebec_proto::{
    etcdserverpb::{
        RangeRequest, TxnRequest, TxnResponse,
        range_request::{SortOrder, SortTarget},
    },
    mvccpb,
};
use xebec_store_core::{EventKind, KeyRange, Revision};

use super::{
    caller::{self, Caller, unknown},
    key_watch::KeyWatch,
};

/// The keys of all candidates: `name/...`.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// A candidate's key: `name/<lease in hex>`. A negative lease ID is formatted as in Go.
pub(super) fn key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// The oldest key below a prefix (etcd `clientv3.WithFirstCreate`).
pub(super) fn oldest(prefix: &Bytes) -> RangeRequest {
    edge(prefix, SortOrder::Ascend)
}

fn edge(prefix: &Bytes, order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        // Only an all-0xff prefix has no end, and this one ends in a slash.
        range_end: KeyRange::prefix(prefix).end().unwrap_or_else(|| Bytes::from_static(b"\0")),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// A key in a queue of candidates.
pub(super) struct Candidacy {
    pub caller: Caller,
    pub prefix: Bytes,
    pub key: Bytes,
    /// The key's create revision, which is its position in the queue.
    pub revision: i64,
}

/// Guard that withdraws the candidacy if the client disconnects while waiting.
pub(super) struct Waiting(Option<Candidacy>);

impl Candidacy {
    /// Returns a guard that withdraws the candidacy if the client disconnects.
    pub fn waiting(self) -> Waiting {
        Waiting(Some(self))
    }

    /// Deletes the key if it still belongs to this candidacy.
    pub async fn withdraw(&self) -> Result<TxnResponse, Status> {
        let txn = TxnRequest {
            compare: vec![caller::created_at(&self.key, self.revision)],
            success: vec![caller::delete(&self.key)],
            failure: vec![],
        };
        self.caller.txn(txn).await
    }

    /// Waits until every older candidate is gone (etcd `concurrency.waitDeletes`). Each waits for the one before it, so
    /// that a deletion wakes one candidate only.
    pub async fn turn(&self) -> Result<(), Status> {
        loop {
            let youngest_before =
                RangeRequest { max_create_revision: self.revision - 1, ..edge(&self.prefix, SortOrder::Descend) };
            let read = self.caller.range(youngest_before).await?;
            let Some(before) = read.kvs.first() else {
                return Ok(());
            };
            let revision = read.header.as_ref().map_or(0, |header| header.revision);
            self.gone(before, revision).await?;
        }
    }

    async fn gone(&self, kv: &mvccpb::KeyValue, read_at: i64) -> Result<(), Status> {
        let mut watch = KeyWatch::new(&self.caller.context, KeyRange::Key(kv.key.clone()), Revision(read_at));
        loop {
            let delivery = watch.next().await.map_err(|status| unknown(&status))?;
            if delivery.events.iter().any(|event| event.kind == EventKind::Delete) {
                return Ok(());
            }
        }
    }
}

impl Waiting {
    pub fn candidacy(&self) -> Option<&Candidacy> {
        self.0.as_ref()
    }

    /// Disarms the guard and keeps the key.
    pub fn done(mut self) -> Option<Candidacy> {
        self.0.take()
    }

    /// Deletes the key after a failed wait.
    pub async fn failed(mut self) {
        if let Some(candidacy) = self.0.take() {
            leave(candidacy).await;
        }
    }
}

async fn leave(candidacy: Candidacy) {
    if let Err(status) = candidacy.withdraw().await {
        tracing::debug!(%status, "failed to delete a candidate's key; it expires with its lease");
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(candidacy) = self.0.take() {
            // Not wrapped in `Waiting`: a runtime that is shutting down drops a spawned task at once, which would
            // recurse into this `drop`.
            tokio::spawn(leave(candidacy));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_are_named_by_their_lease_in_hexadecimal() {
        assert_eq!(key(&prefix(b"jobs"), 0x32_69_5f), Bytes::from_static(b"jobs/32695f"));
        assert_eq!(key(&prefix(b"jobs"), -1), Bytes::from_static(b"jobs/-1"));
        assert_eq!(oldest(&prefix(b"jobs")).range_end, Bytes::from_static(b"jobs0"));
    }
}
