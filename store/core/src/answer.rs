//! Response size estimates, used to reserve memory before a command is proposed.
//!
//! After the proposal it is too late: every member must apply a committed command regardless of its free memory, and a
//! write that took effect must not be reported as rejected.

use crate::auth::{Caller, permit_command};
use crate::txn::Charge;
use crate::{Command, KeyRange, Op, Put, Range, ReadView, Txn, ViewError, evaluate_range_within};

impl Command {
    /// An upper bound on the key-values in the response, over all branches of a transaction; [`usize::MAX`] if
    /// unbounded.
    pub fn answered_keys(&self) -> usize {
        match self {
            Command::DeleteRange(delete) if delete.prev_kv => keys_in(&delete.range),
            Command::Txn(txn) => txn.answered_keys(),
            _ => 1,
        }
    }
}

impl Txn {
    /// As [`Command::answered_keys`].
    pub fn answered_keys(&self) -> usize {
        let keys = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Range(range) if range.count_only => 0,
            Op::Range(range) => match usize::try_from(range.limit) {
                Ok(limit) if limit > 0 => limit.min(keys_in(&range.range)),
                _ => keys_in(&range.range),
            },
            Op::Put(put) => usize::from(put.prev_kv),
            Op::DeleteRange(delete) if delete.prev_kv => keys_in(&delete.range),
            Op::DeleteRange(_) => 0,
            Op::Txn(txn) => txn.answered_keys(),
        });
        keys.fold(0, usize::saturating_add)
    }
}

fn keys_in(range: &KeyRange) -> usize {
    if matches!(range, KeyRange::Key(_)) { 1 } else { usize::MAX }
}

/// Charges the response that `command` would produce on this view, over all branches of a transaction. Returns `None`
/// if `charge` stopped it. Operations that `caller` is not authorized for are skipped: they are rejected at apply, with
/// a short response.
///
/// # Errors
/// If the view cannot be read.
pub fn measure_answer(
    view: &dyn ReadView,
    caller: &Caller,
    command: &Command,
    charge: &mut Charge<'_>,
) -> Result<Option<()>, ViewError> {
    if permit_command(view, Some(caller), command)?.is_err() {
        return Ok(Some(()));
    }
    match command {
        Command::DeleteRange(delete) if delete.prev_kv => measure(view, &Range::new(delete.range.clone()), charge),
        Command::Txn(txn) => measure_txn(view, txn, charge),
        _ => Ok(Some(())),
    }
}

fn measure_txn(view: &dyn ReadView, txn: &Txn, charge: &mut Charge<'_>) -> Result<Option<()>, ViewError> {
    for op in txn.success.iter().chain(&txn.failure) {
        let measured = match op {
            Op::Range(range) => measure(view, range, charge)?,
            Op::Put(Put { key, prev_kv: true, .. }) => measure(view, &Range::new(KeyRange::Key(key.clone())), charge)?,
            Op::DeleteRange(delete) if delete.prev_kv => measure(view, &Range::new(delete.range.clone()), charge)?,
            Op::Txn(txn) => measure_txn(view, txn, charge)?,
            Op::Put(_) | Op::DeleteRange(_) => Some(()),
        };
        if measured.is_none() {
            return Ok(None);
        }
    }
    Ok(Some(()))
}

/// A range whose revision is unreadable is rejected at apply.
fn measure(view: &dyn ReadView, range: &Range, charge: &mut Charge<'_>) -> Result<Option<()>, ViewError> {
    Ok(evaluate_range_within(view, range, charge)?.map(|_| ()))
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;
    use crate::{DeleteRange, KeyValue, MemoryStore, Revision, apply, evaluate_read_only_txn};

    fn key(name: &'static str) -> KeyRange {
        KeyRange::Key(name.into())
    }

    fn read(range: KeyRange) -> Op {
        Op::Range(Range::new(range))
    }

    fn delete(range: KeyRange, prev_kv: bool) -> Op {
        Op::DeleteRange(DeleteRange { range, prev_kv })
    }

    fn put(name: &'static str, prev_kv: bool) -> Put {
        Put { key: name.into(), value: "12345".into(), prev_kv, ..Put::default() }
    }

    /// Three keys of five bytes each.
    fn store() -> MemoryStore {
        let mut store = MemoryStore::default();
        for name in ["a/1", "a/2", "b"] {
            let applied = apply(&store, &Command::Put(put(name, false))).unwrap();
            store.commit(&applied);
        }
        store
    }

    /// The charged keys, and whether the measurement completed.
    fn measured(command: &Command, keys_max: usize) -> (usize, bool) {
        let mut keys = 0;
        let mut charge = |_: &KeyValue| {
            keys += 1;
            if keys > keys_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let done = measure_answer(&store(), &Caller::anonymous(), command, &mut charge).unwrap();
        (keys, done.is_some())
    }

    #[test]
    fn response_size_counts_both_branches() {
        let prefix = || KeyRange::prefix(b"a/");
        let txn = |success: Vec<Op>, failure: Vec<Op>| Txn { success, failure, ..Txn::default() };
        let some = |limit| Op::Range(Range { limit, ..Range::new(prefix()) });
        let counted = Op::Range(Range { count_only: true, ..Range::new(prefix()) });
        let nested = Op::Txn(txn(vec![read(key("b"))], vec![delete(prefix(), true)]));

        let table = [
            (txn(vec![Op::Put(put("b", false))], vec![read(key("b"))]), 1, 1),
            (txn(vec![Op::Put(put("b", true)), delete(prefix(), false)], vec![counted]), 1, 1),
            (txn(vec![Op::Put(put("b", false)), some(1)], vec![]), 1, 2),
            (txn(vec![read(prefix())], vec![read(key("b"))]), usize::MAX, 3),
            (txn(vec![nested, Op::Put(put("c", false))], vec![read(key("b"))]), usize::MAX, 4),
        ];

        for (txn, keys, charged) in table {
            assert_eq!(txn.answered_keys(), keys, "{txn:?}");
            let command = Command::Txn(txn);
            assert_eq!(measured(&command, usize::MAX), (charged, true), "{command:?}");
            assert_eq!(measured(&command, charged - 1), (charged, false), "{command:?}");
        }

        let deletion = |prev_kv| Command::DeleteRange(DeleteRange { range: prefix(), prev_kv });
        assert_eq!((deletion(true).answered_keys(), measured(&deletion(true), 9)), (usize::MAX, (2, true)));
        assert_eq!((deletion(false).answered_keys(), measured(&deletion(false), 9)), (1, (0, true)));
    }

    #[test]
    fn read_only_txn_stops_when_charge_breaks() {
        let txn = Txn { success: vec![read(key("b")), read(KeyRange::prefix(b"a/"))], ..Txn::default() };
        let evaluate = |keys_max: usize| {
            let mut keys = 0;
            let mut charge = |_: &KeyValue| {
                keys += 1;
                if keys > keys_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            evaluate_read_only_txn(&store(), &txn, &mut charge).unwrap()
        };
        assert_eq!(evaluate(3).unwrap().unwrap().revision, Revision(4));
        assert_eq!(evaluate(2), None);
    }
}
