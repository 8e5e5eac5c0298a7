//! Linearizability of all operations, checked in linear time.
//!
//! Every response carries a revision, so the order of operations is known and only needs to be compared with real time:
//! an operation that started after another ended must not be ordered before it. Since every response must also match
//! the model at its revision, this checks linearizability of the whole keyspace, not just of single keys.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use xebec_proto::mvccpb::KeyValue as Seen;
use xebec_store_core::{Command, KeyRange, KeyValue, ReadView, Revision};

use crate::{
    checks::{Truth, Violation},
    history::{Answer, Ask, Operation},
};

const LINEARIZABLE: &str = "linearizability";

/// Checks all operations.
///
/// # Errors
/// The first violation.
pub fn check(truth: &Truth, operations: &[Operation]) -> Result<(), Violation> {
    for operation in operations {
        answer_is_true(truth, operation)?;
    }
    order_is_real(operations)?;
    serializable_is_monotonic(operations)?;
    writes_are_explained(truth, operations)?;
    deletions_are_explained(truth, operations)
}

fn same(seen: &Seen, kv: &KeyValue) -> bool {
    seen.key == kv.key
        && seen.value == kv.value
        && seen.create_revision == kv.create_revision.0
        && seen.mod_revision == kv.mod_revision.0
        && seen.version == kv.version
        && seen.lease == kv.lease.0
}

fn wrong(operation: &Operation, why: impl std::fmt::Display) -> Violation {
    Violation::new(LINEARIZABLE, format!("{why}: {operation:?}"))
}

fn keys(key: &str, range_end: &str) -> KeyRange {
    KeyRange::from_wire(key.to_owned().into(), range_end.to_owned().into())
}

fn range(truth: &Truth, key: &str, range_end: &str, at: i64) -> Result<Vec<KeyValue>, Violation> {
    let mut found = Vec::new();
    truth
        .store
        .scan(&keys(key, range_end), Revision(at), &mut |kv| {
            found.push(kv);
            ControlFlow::Continue(())
        })
        .map_err(|error| Violation::new("the model is readable", error.to_string()))?;
    Ok(found)
}

fn all_same(seen: &[Seen], kvs: &[KeyValue]) -> bool {
    seen.len() == kvs.len() && seen.iter().zip(kvs).all(|(seen, kv)| same(seen, kv))
}

/// What a revision wrote, as keys, values and leases; a deletion has neither of the last two.
fn written(truth: &Truth, revision: i64) -> Vec<(&[u8], &[u8], i64)> {
    let events = truth.changes.get(&revision).map(|change| change.events.as_slice()).unwrap_or_default();
    events.iter().map(|event| (event.kv.key.as_ref(), event.kv.value.as_ref(), event.kv.lease.0)).collect()
}

/// What a request writes, if it does, in the same form.
fn wanted(ask: &Ask) -> Vec<(&[u8], &[u8], i64)> {
    match ask {
        Ask::Put { key, value, lease } => vec![(key.as_bytes(), value.as_bytes(), *lease)],
        Ask::CompareAndSet { key, value, .. } => vec![(key.as_bytes(), value.as_bytes(), 0)],
        Ask::PutAll { keys, value } => keys.iter().map(|key| (key.as_bytes(), value.as_bytes(), 0)).collect(),
        _ => Vec::new(),
    }
}

/// Whether the response matches the committed log at its revision.
fn answer_is_true(truth: &Truth, operation: &Operation) -> Result<(), Violation> {
    match (&operation.ask, &operation.answer) {
        (Ask::Put { key, .. }, Answer::Put { revision, prev }) => {
            if written(truth, *revision) != wanted(&operation.ask) {
                return Err(wrong(operation, "an acknowledged put is not in the log"));
            }

            let before = truth.get(key.as_bytes(), revision - 1)?;
            if !all_same(prev.as_slice(), before.as_slice()) {
                return Err(wrong(operation, format!("prev_kv should be {before:?}")));
            }
        }
        (Ask::Delete { key, range_end }, Answer::Delete { revision, deleted, prev }) => {
            let at = if *deleted > 0 { revision - 1 } else { *revision };
            let expected = range(truth, key, range_end, at)?;
            if !all_same(prev, &expected) || expected.len() as i64 != *deleted {
                return Err(wrong(operation, format!("should have deleted {expected:?}")));
            }

            let command = truth.changes.get(revision).map(|change| &change.command);
            let is_there = matches!(command, Some(Command::DeleteRange(found)) if found.range == keys(key, range_end));
            if *deleted > 0 && !is_there {
                return Err(wrong(operation, "an acknowledged deletion is not in the log"));
            }
        }
        (Ask::CompareAndSet { key, expected, .. }, Answer::CompareAndSet { revision, succeeded: true, .. }) => {
            if written(truth, *revision) != wanted(&operation.ask) {
                return Err(wrong(operation, "an acknowledged transaction is not in the log"));
            }

            let before = truth.get(key.as_bytes(), revision - 1)?.map_or(0, |kv| kv.mod_revision.0);
            if before != *expected {
                return Err(wrong(operation, format!("the condition was false: modified at {before}")));
            }
        }
        (Ask::CompareAndSet { key, expected, .. }, Answer::CompareAndSet { revision, seen, .. }) => {
            let there = truth.get(key.as_bytes(), *revision)?;
            if there.as_ref().map_or(0, |kv| kv.mod_revision.0) == *expected {
                return Err(wrong(operation, "the condition was true"));
            }
            if !all_same(seen, there.as_slice()) {
                return Err(wrong(operation, format!("should have read {there:?}")));
            }
        }
        (Ask::PutAll { .. }, Answer::PutAll { revision, .. }) => {
            if written(truth, *revision) != wanted(&operation.ask) {
                return Err(wrong(operation, "an acknowledged transaction is not whole in the log"));
            }
        }
        (Ask::Range { key, range_end, revision: at, .. }, Answer::Range { revision, kvs }) => {
            if *revision > truth.revision() {
                return Err(wrong(operation, "a revision was read that was never committed"));
            }

            let expected = range(truth, key, range_end, if *at > 0 { *at } else { *revision })?;
            if !all_same(kvs, &expected) {
                return Err(wrong(operation, format!("should have read {expected:?}")));
            }
        }
        _ => return other_answer_is_true(truth, operation),
    }

    Ok(())
}

/// The same for leases and compactions.
fn other_answer_is_true(truth: &Truth, operation: &Operation) -> Result<(), Violation> {
    let mut revocations = truth.revocations.iter();
    let is_true = match (&operation.ask, &operation.answer) {
        (_, Answer::Refused(_) | Answer::Unknown(_)) => true,
        (Ask::Compact { revision }, Answer::Compact) => truth.compactions.contains(revision),
        // The store raises short TTLs to its minimum.
        (Ask::Grant { id, ttl_seconds: asked }, Answer::Grant { ttl_seconds }) => {
            ttl_seconds >= asked && truth.leases.get(id) == Some(ttl_seconds)
        }
        // The lease would expire later anyway; only the revision identifies this revocation.
        (Ask::Revoke { id }, Answer::Revoke { revision }) => {
            revocations.any(|revocation| revocation.revision == *revision && revocation.ids.contains(id))
        }
        (Ask::KeepAlive { .. }, Answer::KeepAlive { ttl_seconds: 0 }) => true,
        // A lease revoked concurrently may have been renewed first.
        (Ask::KeepAlive { id }, Answer::KeepAlive { ttl_seconds }) => {
            let was_gone = revocations
                .any(|revocation| revocation.seen_millis < operation.began_millis && revocation.ids.contains(id));
            !was_gone && truth.leases.get(id) == Some(ttl_seconds)
        }
        _ => false,
    };

    if is_true { Ok(()) } else { Err(wrong(operation, "the result contradicts the log")) }
}

/// The revision that an operation observed or created, and whether it created it.
fn place(operation: &Operation) -> Option<(i64, bool)> {
    match (&operation.ask, &operation.answer) {
        (_, Answer::Put { revision, .. } | Answer::PutAll { revision, .. }) => Some((*revision, true)),
        (_, Answer::Delete { revision, deleted, .. }) => Some((*revision, *deleted > 0)),
        (_, Answer::CompareAndSet { revision, succeeded, .. }) => Some((*revision, *succeeded)),
        (Ask::Range { serializable: false, .. }, Answer::Range { revision, .. }) => Some((*revision, false)),
        _ => None,
    }
}

/// An operation that started after another ended must not be ordered before it.
fn order_is_real(operations: &[Operation]) -> Result<(), Violation> {
    let mut moments: Vec<(u64, bool, &Operation)> = Vec::new();
    for operation in operations.iter().filter(|operation| place(operation).is_some()) {
        moments.push((operation.began, false, operation));
        moments.push((operation.ended, true, operation));
    }
    moments.sort_by_key(|(at, _, _)| *at);

    let mut latest: Option<(i64, &Operation)> = None;
    // The latest revision observed when each operation started.
    let mut floors: BTreeMap<u64, (i64, &Operation)> = BTreeMap::new();
    for (_, is_end, operation) in moments {
        let Some((revision, is_write)) = place(operation) else { continue };
        if !is_end {
            if let Some(latest) = latest {
                floors.insert(operation.began, latest);
            }
            continue;
        }

        if let Some((floor, earlier)) = floors.get(&operation.began)
            && (revision < *floor || (is_write && revision == *floor))
        {
            return Err(wrong(
                operation,
                format!("stale: revision {floor} had been seen before it began, by {earlier:?}"),
            ));
        }

        if latest.is_none_or(|(known, _)| revision > known) {
            latest = Some((revision, operation));
        }
    }

    Ok(())
}

/// Serializable reads from one member are monotonic, except across a crash of that member.
fn serializable_is_monotonic(operations: &[Operation]) -> Result<(), Violation> {
    let mut seen: BTreeMap<(usize, usize, u64), (i64, u64)> = BTreeMap::new();
    for operation in operations {
        let Answer::Range { revision, .. } = &operation.answer else { continue };
        let who = (operation.client, operation.member, operation.boot);
        let known = seen.entry(who).or_insert((0, 0));
        if *revision < known.0 && operation.began > known.1 {
            return Err(Violation::new(
                "monotonic reads",
                format!("revision {} was seen before: {operation:?}", known.0),
            ));
        }
        *known = (known.0.max(*revision), operation.ended);
    }
    Ok(())
}

/// Every write in the log matches a request that was sent before it and not rejected, and is applied at most once.
fn writes_are_explained(truth: &Truth, operations: &[Operation]) -> Result<(), Violation> {
    let mut asked: BTreeMap<&str, &Operation> = BTreeMap::new();
    for operation in operations {
        match &operation.ask {
            Ask::Put { value, .. } | Ask::CompareAndSet { value, .. } | Ask::PutAll { value, .. } => {
                asked.insert(value, operation);
            }
            _ => {}
        }
    }

    let mut done: BTreeSet<&str> = BTreeSet::new();
    for (revision, change) in &truth.changes {
        // Deletions have no value to identify them. Lease revocations are checked in `leases`.
        if matches!(change.command, Command::DeleteRange(_) | Command::LeaseRevoke(_)) {
            continue;
        }

        let written = written(truth, *revision);
        let value = written.first().copied().and_then(|(_, value, _)| std::str::from_utf8(value).ok()).unwrap_or("?");
        let Some(operation) = asked.get(value) else {
            return Err(Violation::new(
                "no effect without a cause",
                format!("no client requested {value} at {revision}"),
            ));
        };

        if written != wanted(&operation.ask) {
            return Err(wrong(operation, format!("took effect otherwise at revision {revision}: {:?}", change.events)));
        }
        if !done.insert(value) {
            return Err(wrong(operation, format!("took effect twice, again at revision {revision}")));
        }
        if let Answer::Refused(_) = operation.answer {
            return Err(wrong(operation, format!("was rejected, but took effect at revision {revision}")));
        }
        if change.seen_millis < operation.began_millis {
            return Err(wrong(operation, "took effect before it was requested"));
        }
    }

    Ok(())
}

/// The same for deletions, which are indistinguishable. Each one that no response accounts for needs its own earlier
/// request for the same keys with an unknown outcome.
fn deletions_are_explained(truth: &Truth, operations: &[Operation]) -> Result<(), Violation> {
    let mut acknowledged: BTreeSet<i64> = BTreeSet::new();
    let mut unknown: Vec<(u64, KeyRange)> = Vec::new();
    for operation in operations {
        let Ask::Delete { key, range_end } = &operation.ask else { continue };
        match &operation.answer {
            Answer::Delete { revision, deleted, .. } if *deleted > 0 => {
                acknowledged.insert(*revision);
            }
            Answer::Unknown(_) => unknown.push((operation.began_millis, keys(key, range_end))),
            _ => {}
        }
    }

    // The latest first: what was sent earlier can explain more.
    unknown.sort_by_key(|(began_millis, _)| Reverse(*began_millis));
    for (revision, change) in &truth.changes {
        let Command::DeleteRange(deletion) = &change.command else { continue };
        if acknowledged.contains(revision) {
            continue;
        }

        let explains =
            |(began_millis, range): &(u64, KeyRange)| *began_millis <= change.seen_millis && *range == deletion.range;
        let Some(cause) = unknown.iter().position(explains) else {
            let detail =
                format!("no client requested the deletion of {:?} at {revision}, or it was rejected", deletion.range);
            return Err(Violation::new("no effect without a cause", detail));
        };
        unknown.remove(cause);
    }

    Ok(())
}
