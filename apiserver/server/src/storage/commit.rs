//! The last step of every write: one transaction of the store, with the leader's fence if the client carries one.

use crate::leadership::Fence;
use crate::objects::Objects;
use crate::store::{Outcome, Timing, Txn};
use xebec_api::Status;
use xebec_failpoints::{Failpoint, is_enabled};

/// The transaction's result.
pub enum Commit {
    /// Committed at this revision.
    Done(i64),
    /// A check of the transaction failed; its number.
    Refused(usize),
}

/// Commits `txn`, if the fencing token `fence` is current.
///
/// # Errors
/// 409 `LeadershipLost`; otherwise what the store's failure means.
pub async fn commit(objects: &Objects, mut txn: Txn, fence: Option<&Fence>) -> Result<Commit, Status> {
    let fence = if is_enabled(Failpoint::IgnoreFencingToken) { None } else { fence };
    txn.checks.extend(fence.map(Fence::check));

    let current = match objects.store.commit_at(&txn, Timing::WithConcurrent).await? {
        Outcome::Committed(revision) => {
            let keys = txn.puts.iter().map(|(key, _)| key).chain(&txn.deletes);
            for key in keys {
                objects.own_writes.record(key, revision);
            }
            return Ok(Commit::Done(revision));
        }
        Outcome::Failed(current) => current,
    };
    let failed = |index: usize| {
        txn.checks.get(index).is_some_and(|check| !check.holds(current.get(index).and_then(Option::as_ref)))
    };
    if fence.is_some() && failed(txn.checks.len() - 1) {
        return Err(leadership_lost());
    }
    // All checks may hold by now, if one failed only for a moment: that is the first one's conflict.
    Ok(Commit::Refused((0..txn.checks.len()).find(|index| failed(*index)).unwrap_or(0)))
}

/// 409: the writer does not lead any more.
pub fn leadership_lost() -> Status {
    Status::failure(409, "LeadershipLost", "the leadership that this request was made under does not stand any more")
}
