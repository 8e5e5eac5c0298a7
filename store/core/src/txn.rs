//! The operations that change keys, over an overlay of what the command has written so far.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::{
    Compare, CompareOperator, CompareTarget, DeleteRange, DeleteRangeResponse, Event, KeyRange, KeyValue, LeaseId, Op,
    OpResponse, Overlay, Put, PutResponse, Range, RangeResponse, ReadView, RequestError, Revision, Txn, TxnResponse,
    ViewError, Write, evaluate_range, evaluate_range_within,
};

/// Called before a key-value is kept, so that the reader can stop the evaluation.
pub type Charge<'c> = dyn FnMut(&KeyValue) -> ControlFlow<()> + 'c;

/// The result of an operation. The outer error is the view's; the inner one rejects the whole command.
pub(crate) type Evaluated<T> = Result<Result<T, RequestError>, ViewError>;

/// Unwraps the inner result of an [`Evaluated`], returning early on a rejection.
macro_rules! accepted {
    ($evaluated:expr) => {
        match $evaluated? {
            Ok(value) => value,
            Err(refusal) => return Ok(Err(refusal)),
        }
    };
}
pub(crate) use accepted;

/// Signals that a [`Charge`] stopped the evaluation. It travels as a view error but is not a failure.
#[derive(Debug, thiserror::Error)]
#[error("the read was aborted")]
struct BrokenOff;

/// Evaluates a read-only transaction ([`Txn::is_read_only`]), which needs no log entry. Returns `None` and discards the
/// partial result if `charge` stops it. The outer error is the view's, the inner one the request's.
pub fn evaluate_read_only_txn(
    view: &dyn ReadView,
    txn: &Txn,
    charge: &mut Charge<'_>,
) -> Result<Option<Result<TxnResponse, RequestError>>, ViewError> {
    debug_assert!(txn.is_read_only(), "a transaction that may write must go through the Raft log");
    match Evaluation::charged(view, charge).txn(txn) {
        Err(error) if error.0.is::<BrokenOff>() => Ok(None),
        evaluated => evaluated.map(Some),
    }
}

/// A command being evaluated. All its writes of keys carry one revision, with a sub-revision each.
pub(crate) struct Evaluation<'v> {
    before: &'v dyn ReadView,
    overlay: Overlay<'v>,
    /// The number of `writes` already in the overlay. The rest are added lazily, on the next read.
    overlaid: usize,
    revision: Revision,
    next_sub: u32,
    /// The first compared key and its version before the command. Most transactions then write that key.
    compared: Option<(Bytes, Option<KeyValue>)>,
    /// Only for read-only evaluation: every member must apply a committed command regardless of its free memory.
    charge: Option<&'v mut Charge<'v>>,
    pub(crate) writes: Vec<Write>,
    pub(crate) events: Vec<Event>,
}

impl<'v> Evaluation<'v> {
    pub(crate) fn new(before: &'v dyn ReadView) -> Evaluation<'v> {
        Evaluation {
            before,
            overlay: Overlay::new(before),
            overlaid: 0,
            revision: before.current_revision().next(),
            next_sub: 0,
            compared: None,
            charge: None,
            writes: Vec::new(),
            events: Vec::new(),
        }
    }

    /// An evaluation that calls `charge` before keeping a key-value for the response.
    fn charged(before: &'v dyn ReadView, charge: &'v mut Charge<'v>) -> Evaluation<'v> {
        Evaluation { charge: Some(charge), ..Evaluation::new(before) }
    }

    /// The state before the command.
    pub(crate) fn before(&self) -> &'v dyn ReadView {
        self.before
    }

    /// The state including the command's writes so far.
    pub(crate) fn now(&mut self) -> &Overlay<'v> {
        for write in &self.writes[self.overlaid..] {
            self.overlay.absorb(write);
        }
        self.overlaid = self.writes.len();
        &self.overlay
    }

    /// The revision including the command's writes so far.
    pub(crate) fn current_revision(&self) -> Revision {
        if self.events.is_empty() { self.before.current_revision() } else { self.revision }
    }

    pub(crate) fn record(&mut self, write: Write) {
        if self.writes.is_empty() {
            // Most commands write one key, and a vector would begin with room for four.
            self.writes.reserve_exact(1);
            self.events.reserve_exact(1);
        }
        self.events.extend(write.event());
        self.writes.push(write);
    }

    /// Records a deletion. As in etcd, its event carries the version before the command, even if the command itself put
    /// the key.
    fn record_delete(&mut self, prev: KeyValue) -> Result<(), ViewError> {
        let was_put_here = prev.mod_revision == self.revision;
        let key = prev.key.clone();
        let sub = self.take_sub();
        self.record(Write::Delete { revision: self.revision, sub, prev });
        if was_put_here {
            let before = self.before.get(&key, self.before.current_revision())?;
            if let Some(event) = self.events.last_mut() {
                event.prev_kv = before;
            }
        }
        Ok(())
    }

    fn current(&mut self, key: &[u8]) -> Result<Option<KeyValue>, ViewError> {
        if self.writes.is_empty()
            && let Some((_, version)) = self.compared.take_if(|(compared, _)| compared == key)
        {
            return Ok(version);
        }
        let now = self.now();
        now.get(key, now.current_revision())
    }

    fn take_sub(&mut self) -> u32 {
        let sub = self.next_sub;
        self.next_sub += 1;
        sub
    }

    /// Checks the lease first and then the key (etcd 3.7 `txn.checkPut`; earlier versions used the opposite order in
    /// transactions).
    pub(crate) fn put(&mut self, put: &Put) -> Evaluated<PutResponse> {
        if !put.lease.is_none() && self.now().lease(put.lease)?.is_none() {
            return Ok(Err(RequestError::LeaseNotFound));
        }

        let prev = self.current(&put.key)?;
        if (put.ignore_value || put.ignore_lease) && prev.is_none() {
            return Ok(Err(RequestError::KeyNotFound));
        }

        // Validation rejects such transactions before the proposal. If one gets through, every member rejects it here,
        // since a key has at most one version per revision. (It may be deleted before or after.)
        let revision = self.revision;
        if self.now().is_put_at(&put.key, revision) {
            return Ok(Err(RequestError::DuplicateKey));
        }

        let kept = prev.as_ref();
        let kv = KeyValue {
            key: put.key.clone(),
            value: kept.filter(|_| put.ignore_value).map_or_else(|| put.value.clone(), |prev| prev.value.clone()),
            create_revision: kept.map_or(self.revision, |prev| prev.create_revision),
            mod_revision: self.revision,
            version: kept.map_or(1, |prev| prev.version + 1),
            lease: kept.filter(|_| put.ignore_lease).map_or(put.lease, |prev| prev.lease),
        };

        let answered = if put.prev_kv { prev.clone() } else { None };
        let sub = self.take_sub();
        self.record(Write::Put { sub, kv, prev });
        Ok(Ok(PutResponse { revision: self.revision, prev_kv: answered }))
    }

    pub(crate) fn delete_range(&mut self, delete: &DeleteRange) -> Evaluated<DeleteRangeResponse> {
        let mut found = Vec::new();
        let now = self.now();
        now.scan(&delete.range, now.current_revision(), &mut |kv| {
            found.push(kv);
            ControlFlow::Continue(())
        })?;
        let deleted = i64::try_from(found.len()).unwrap_or(i64::MAX);
        for prev in &found {
            self.record_delete(prev.clone())?;
        }
        let prev_kvs = if delete.prev_kv { found } else { Vec::new() };
        Ok(Ok(DeleteRangeResponse { revision: self.current_revision(), deleted, prev_kvs }))
    }

    /// Deletes a lease's keys in key order, so that all members assign the same sub-revisions.
    pub(crate) fn delete_keys_of(&mut self, lease: LeaseId) -> Result<(), ViewError> {
        for key in self.now().lease_keys(lease)? {
            if let Some(prev) = self.current(&key)? {
                self.record_delete(prev)?;
            }
        }
        Ok(())
    }

    pub(crate) fn txn(&mut self, txn: &Txn) -> Evaluated<TxnResponse> {
        let mut response = accepted!(self.txn_level(txn));
        response.revision = self.current_revision();
        Ok(Ok(response))
    }

    fn txn_level(&mut self, txn: &Txn) -> Evaluated<TxnResponse> {
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && self.holds(compare)?;
        }
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            responses.push(accepted!(self.op(op)));
        }
        // etcd leaves the header of a nested response empty.
        Ok(Ok(TxnResponse { revision: Revision(0), succeeded, responses }))
    }

    /// Whether a compare held before the command (etcd `txn.applyCompare`). Over a range of several keys it must hold for each.
    fn holds(&mut self, compare: &Compare) -> Result<bool, ViewError> {
        let at = self.before.current_revision();
        let mut holds = None;
        if let KeyRange::Key(key) = &compare.range {
            if self.compared.is_none() {
                self.compared = Some((key.clone(), self.before.get(key, at)?));
            }
            holds = match &self.compared {
                Some((compared, version)) if compared == key => version.as_ref().map(|kv| relates(compare, kv)),
                _ => self.before.get(key, at)?.map(|kv| relates(compare, &kv)),
            };
        } else {
            self.before.scan(&compare.range, at, &mut |kv| {
                if *holds.insert(relates(compare, &kv)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        Ok(holds.unwrap_or_else(|| holds_without_keys(compare)))
    }

    fn read(&mut self, range: &Range) -> Evaluated<RangeResponse> {
        // Bring the overlay up to date first; `charge` is borrowed alongside it below.
        self.now();
        match self.charge.as_deref_mut() {
            Some(charge) => {
                evaluate_range_within(&self.overlay, range, charge)?.ok_or_else(|| ViewError::new(BrokenOff))
            }
            None => evaluate_range(&self.overlay, range),
        }
    }

    fn op(&mut self, op: &Op) -> Evaluated<OpResponse> {
        Ok(Ok(match op {
            Op::Range(range) => {
                // The revision is checked against the state before the transaction, and here a negative one does not
                // mean current (etcd `txn.checkRange`).
                if range.revision > self.before.current_revision() {
                    return Ok(Err(RequestError::FutureRevision));
                }
                if range.revision.0 != 0 && range.revision < self.before.compacted_revision() {
                    return Ok(Err(RequestError::Compacted));
                }
                OpResponse::Range(accepted!(self.read(range)))
            }
            Op::Put(put) => OpResponse::Put(accepted!(self.put(put))),
            Op::DeleteRange(delete) => OpResponse::DeleteRange(accepted!(self.delete_range(delete))),
            Op::Txn(txn) => OpResponse::Txn(accepted!(self.txn_level(txn))),
        }))
    }
}

/// A compare that finds no key uses zero values, except that a VALUE compare is false.
fn holds_without_keys(compare: &Compare) -> bool {
    !matches!(compare.target, CompareTarget::Value(_)) && relates(compare, &KeyValue::default())
}

fn relates(compare: &Compare, kv: &KeyValue) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(version) => kv.version.cmp(version),
        CompareTarget::Create(revision) => kv.create_revision.cmp(revision),
        CompareTarget::Mod(revision) => kv.mod_revision.cmp(revision),
        CompareTarget::Value(value) => kv.value.cmp(value),
        CompareTarget::Lease(lease) => kv.lease.cmp(lease),
    };
    match compare.operator {
        CompareOperator::Equal => order == Ordering::Equal,
        CompareOperator::NotEqual => order != Ordering::Equal,
        CompareOperator::Greater => order == Ordering::Greater,
        CompareOperator::Less => order == Ordering::Less,
    }
}
