//! Transactions: every write of the API server is one, guarded by compares. Their retry strategies and wire form.

use super::client::Kv;
use super::{StoreError, prefix_end};
use bytes::Bytes;
use std::sync::Arc;
use xebec_journal_core::Author;
use xebec_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use xebec_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use xebec_proto::etcdserverpb::request_op::Request as Op;
use xebec_proto::etcdserverpb::response_op::Response as Answer;
use xebec_proto::etcdserverpb::{
    Compare as WireCompare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
    TxnResponse,
};

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compare {
    /// The key was last changed at this revision; 0: it does not exist.
    Unchanged {
        /// Full key.
        key: String,
        /// Expected revision of the last change.
        mod_revision: i64,
    },
    /// The key was created at this revision: a leadership is still held.
    Standing {
        /// Full key.
        key: String,
        /// Expected revision of the creation.
        create_revision: i64,
    },
    /// The key exists.
    Present {
        /// Full key.
        key: String,
    },
    /// No key with this prefix has changed after this revision; 0: there is no such key.
    Quiet {
        /// What the keys begin with.
        prefix: String,
        /// Revision of the last change that was seen.
        revision: i64,
    },
}

impl Compare {
    /// The key the condition is about.
    pub fn key(&self) -> &str {
        match self {
            Self::Unchanged { key, .. } | Self::Standing { key, .. } | Self::Present { key } => key,
            Self::Quiet { prefix, .. } => prefix,
        }
    }

    /// Whether `current` fulfils the condition.
    pub fn holds(&self, current: Option<&Kv>) -> bool {
        match self {
            Self::Unchanged { mod_revision, .. } => current.map_or(0, |kv| kv.mod_revision) == *mod_revision,
            Self::Standing { create_revision, .. } => current.map_or(0, |kv| kv.create_revision) == *create_revision,
            Self::Present { .. } => current.is_some(),
            Self::Quiet { revision, .. } => current.is_none_or(|kv| kv.mod_revision <= *revision),
        }
    }
}

/// What is to be written if all checks hold.
#[derive(Clone, Debug, Default)]
pub struct Txn {
    /// Conditions.
    pub checks: Vec<Compare>,
    /// Keys and values to write.
    pub puts: Vec<(String, Bytes)>,
    /// Keys to delete.
    pub deletes: Vec<String>,
    /// Lease to which the written keys are bound; 0: none.
    pub lease: i64,
    /// Who writes. With a journal it is committed too, as one more operation. Not for a transaction with a lease.
    pub author: Option<Arc<Author>>,
}

/// The store's response.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Everything was written at this revision.
    Committed(i64),
    /// Nothing was written; the current value of each check's key, in order.
    Failed(Vec<Option<Kv>>),
}

/// How a transaction may be retried when an attempt's outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryStrategy<'a> {
    /// Never: nothing would show whether the attempt was applied.
    Never,
    /// At once: whichever attempt is applied first makes the others' compares fail for ever.
    Guarded,
    /// Under a later [epoch](super::epoch), if the [history](super::write_outcome) of a key says that the attempt was not applied.
    UnderEpoch(Witness<'a>),
}

/// A key and the value that a transaction puts there; the transaction committed if the key ever had that value. No other write
/// puts the same: a new object has its UID, and an updated one a nonce (`xebec_api::codec::append_write_nonce`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Witness<'a> {
    pub(super) key: &'a str,
    pub(super) value: &'a Bytes,
}

impl Compare {
    /// Whether it fails for ever once it has failed, since a key never has the same revision twice. "Does not exist" does not:
    /// a deletion makes it true again.
    fn is_lasting(&self) -> bool {
        match self {
            Self::Unchanged { mod_revision, .. } => *mod_revision > 0,
            Self::Standing { .. } => true,
            // What is created or deleted next may make it hold.
            Self::Present { .. } | Self::Quiet { .. } => false,
        }
    }

    /// Reads what the condition is about: of several keys, the one that changed last.
    fn reading(&self) -> RangeRequest {
        let request = reading(self.key());
        match self {
            Self::Quiet { prefix, .. } => RangeRequest {
                range_end: prefix_end(prefix.as_bytes()).into(),
                limit: 1,
                sort_order: SortOrder::Descend.into(),
                sort_target: SortTarget::Mod.into(),
                ..request
            },
            _ => request,
        }
    }
}

impl Txn {
    pub(super) fn retry_strategy(&self) -> RetryStrategy<'_> {
        let guards = self.checks.iter().any(|check| self.is_guard(check) && check.is_lasting());
        if guards && self.checks.iter().all(Compare::is_lasting) {
            return RetryStrategy::Guarded;
        }
        // The object itself is put first, and its uid is in its value. A put that is not checked against what was there
        // tells nothing (others may put the same), and neither does a deletion.
        let checked = |key: &str| self.checks.iter().any(|check| check.key() == key && self.is_guard(check));
        match self.puts.iter().find(|(key, _)| checked(key)) {
            Some((key, value)) => RetryStrategy::UnderEpoch(Witness { key, value }),
            None => RetryStrategy::Never,
        }
    }

    /// Whether a check is about the revision of a key that is written.
    fn is_guard(&self, check: &Compare) -> bool {
        let Compare::Unchanged { key, .. } = check else { return false };
        self.value_of(key).is_some() || self.deletes.contains(key)
    }

    fn value_of(&self, key: &str) -> Option<&Bytes> {
        self.puts.iter().find(|(put, _)| put == key).map(|(_, value)| value)
    }

    /// The outcome of earlier attempts when a [guarded](RetryStrategy::Guarded) transaction's compare has failed. That compare
    /// fails for ever, so each of them was applied before, or never will be.
    pub(super) fn settle(&self, current: Vec<Option<Kv>>, revision: i64) -> Result<Outcome, StoreError> {
        let guards = || self.checks.iter().zip(&current).filter(|(check, _)| self.is_guard(check));
        if guards().any(|(check, kv)| check.holds(kv.as_ref())) {
            // It would not if one of them had been committed.
            return Ok(Outcome::Failed(current));
        }
        let is_ours = |(check, kv): (&Compare, &Option<Kv>)| match (self.value_of(check.key()), kv) {
            (Some(put), Some(kv)) => kv.value == *put,
            // Deleted, as requested. If another client deleted the same version, both are told that the object is gone, which
            // is true.
            (None, None) => true,
            _ => false,
        };
        if guards().all(is_ours) {
            let committed_at = guards().find_map(|(_, kv)| kv.as_ref()).map_or(revision, |kv| kv.mod_revision);
            return Ok(Outcome::Committed(committed_at));
        }
        // The key has changed: perhaps by this write and then by another. Only the client can find out.
        Err(StoreError::Ambiguous(
            "write outcome unknown: the object changed while an attempt was unacknowledged".into(),
        ))
    }
}

/// The request, with one more check behind the transaction's own.
pub(super) fn encode(txn: &Txn, more: Option<&Compare>) -> TxnRequest {
    let puts = txn.puts.iter().map(|(key, value)| {
        op(Op::RequestPut(PutRequest {
            key: bytes_of(key),
            value: value.clone(),
            lease: txn.lease,
            ..Default::default()
        }))
    });
    let deletes = txn
        .deletes
        .iter()
        .map(|key| op(Op::RequestDeleteRange(DeleteRangeRequest { key: bytes_of(key), ..Default::default() })));
    TxnRequest {
        compare: txn.checks.iter().chain(more).map(compare).collect(),
        success: puts.chain(deletes).collect(),
        failure: txn.checks.iter().chain(more).map(|check| op(Op::RequestRange(check.reading()))).collect(),
    }
}

/// A transaction that only reads.
pub(super) fn reads(ranges: impl Iterator<Item = RangeRequest>) -> TxnRequest {
    TxnRequest { success: ranges.map(|range| op(Op::RequestRange(range))).collect(), ..Default::default() }
}

/// A read of one key.
pub(super) fn reading(key: &str) -> RangeRequest {
    RangeRequest { key: bytes_of(key), ..Default::default() }
}

pub(super) fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn compare(check: &Compare) -> WireCompare {
    let (target, result, target_union) = match check {
        Compare::Unchanged { mod_revision, .. } => {
            (CompareTarget::Mod, CompareResult::Equal, TargetUnion::ModRevision(*mod_revision))
        }
        Compare::Standing { create_revision, .. } => {
            (CompareTarget::Create, CompareResult::Equal, TargetUnion::CreateRevision(*create_revision))
        }
        Compare::Present { .. } => (CompareTarget::Create, CompareResult::Greater, TargetUnion::CreateRevision(0)),
        // Over several keys it has to hold for each; if there is none, a missing key of revision 0 stands in.
        Compare::Quiet { revision, .. } => {
            (CompareTarget::Mod, CompareResult::Less, TargetUnion::ModRevision(revision + 1))
        }
    };
    let range_end = match check {
        Compare::Quiet { prefix, .. } => prefix_end(prefix.as_bytes()).into(),
        _ => Bytes::new(),
    };

    WireCompare {
        result: result.into(),
        target: target.into(),
        key: bytes_of(check.key()),
        target_union: Some(target_union),
        range_end,
    }
}

/// What each read of a transaction found, in order.
pub(super) fn found(response: TxnResponse) -> Result<Vec<Option<Kv>>, StoreError> {
    let value = |answer: ResponseOp| match answer.response {
        Some(Answer::ResponseRange(range)) => Ok(range.kvs.into_iter().next().map(Kv::from)),
        _ => Err(StoreError::Refused("unexpected response type for a range request".into())),
    };
    response.responses.into_iter().map(value).collect()
}

fn bytes_of(key: &str) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unchanged(key: &str, mod_revision: i64) -> Compare {
        Compare::Unchanged { key: key.into(), mod_revision }
    }

    fn fence() -> Compare {
        Compare::Standing { key: "/leader".into(), create_revision: 3 }
    }

    fn txn(checks: Vec<Compare>, puts: &[&str], deletes: &[&str]) -> Txn {
        let puts = puts.iter().map(|key| ((*key).to_owned(), Bytes::from(format!("ours {key}")))).collect();
        Txn { checks, puts, deletes: deletes.iter().map(|key| (*key).to_owned()).collect(), ..Txn::default() }
    }

    fn kv(key: &str, value: &str, mod_revision: i64) -> Option<Kv> {
        let key = Bytes::from(key.to_owned());
        let value = Bytes::from(value.to_owned());
        Some(Kv { key, value, mod_revision, create_revision: 1, is_stale: false })
    }

    /// The key of the witness, if the transaction is to be repeated under a later epoch.
    fn witness(txn: &Txn) -> Option<&str> {
        match txn.retry_strategy() {
            RetryStrategy::UnderEpoch(witness) => Some(witness.key),
            RetryStrategy::Guarded | RetryStrategy::Never => None,
        }
    }

    #[test]
    fn a_change_of_a_known_version_guards_itself() {
        for txn in [
            txn(vec![unchanged("/a", 5)], &["/a"], &[]),
            txn(vec![unchanged("/a", 5), fence()], &[], &["/a"]),
            txn(vec![unchanged("/a", 5), unchanged("/b", 7)], &["/a"], &["/b"]),
        ] {
            assert_eq!(txn.retry_strategy(), RetryStrategy::Guarded, "{txn:?}");
        }
    }

    #[test]
    fn what_creates_anything_is_repeated_under_a_later_epoch_only() {
        assert_eq!(witness(&txn(vec![unchanged("/a", 0)], &["/a"], &[])), Some("/a"));
        // A Service with a ClusterIP and a node port: the object's own history shows the outcome.
        let service = txn(vec![unchanged("/a", 0), unchanged("/b", 0), unchanged("/c", 7)], &["/a", "/b", "/c"], &[]);
        assert_eq!(witness(&service), Some("/a"));
        // It is guarded, but the compare that fails now may hold later and admit a late attempt.
        assert_eq!(witness(&txn(vec![unchanged("/a", 5), unchanged("/b", 0)], &["/a", "/b"], &[])), Some("/a"));
    }

    #[test]
    fn what_leaves_no_trace_of_its_own_is_not_repeated() {
        for txn in [
            txn(Vec::new(), &["/a"], &[]),
            txn(vec![fence()], &[], &["/a", "/b"]),
            txn(vec![fence()], &["/a"], &[]),
            txn(vec![unchanged("/b", 5)], &[], &["/a"]),
            txn(vec![unchanged("/a", 0)], &[], &["/a"]),
        ] {
            assert_eq!(txn.retry_strategy(), RetryStrategy::Never, "{txn:?}");
        }
    }

    #[test]
    fn a_refused_repetition_of_a_guarded_change_tells_what_became_of_the_attempts_before() {
        let update = txn(vec![unchanged("/a", 5), fence()], &["/a"], &[]);
        let settled = |current| update.settle(vec![current, None], 9);
        assert!(matches!(settled(kv("/a", "ours /a", 8)), Ok(Outcome::Committed(8))));
        assert!(matches!(settled(kv("/a", "before", 5)), Ok(Outcome::Failed(_))), "the leadership was lost");
        assert!(matches!(settled(kv("/a", "theirs", 8)), Err(StoreError::Ambiguous(_))));
        assert!(matches!(settled(None), Err(StoreError::Ambiguous(_))));
        let deletion = txn(vec![unchanged("/a", 5), fence()], &[], &["/a", "/b"]);
        assert!(matches!(deletion.settle(vec![None, None], 9), Ok(Outcome::Committed(9))));
        assert!(matches!(deletion.settle(vec![kv("/a", "before", 5), None], 9), Ok(Outcome::Failed(_))));
        assert!(matches!(deletion.settle(vec![kv("/a", "theirs", 8), None], 9), Err(StoreError::Ambiguous(_))));
    }
}
