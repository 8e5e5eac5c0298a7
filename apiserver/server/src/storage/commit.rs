//! The last step of every write: one transaction of the store, with the leader's fence if the client carries one.

use crate::app::App;
use crate::batching;
use crate::leadership::Fence;
use crate::store::{Outcome, Store, StoreError, Txn};
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;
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
pub async fn commit(app: &App, mut txn: Txn, fence: Option<&Fence>) -> Result<Commit, Status> {
    let fence = if is_enabled(Failpoint::IgnoreFencingToken) { None } else { fence };
    txn.checks.extend(fence.map(Fence::check));

    let store = &app.objects.store;
    let outcome = if batching::is_deferred() {
        commit_at_tick(Arc::clone(store), txn.clone()).await
    } else {
        store.commit(&txn).await
    };
    let current = match outcome? {
        Outcome::Committed(revision) => {
            let keys = txn.puts.iter().map(|(key, _)| key).chain(&txn.deletes);
            for key in keys {
                app.objects.own_writes.record(key, revision);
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

/// In a task of its own: handlers take turns at the CPUs, and would send their commits a few at a time.
async fn commit_at_tick(store: Arc<Store>, txn: Txn) -> Result<Outcome, StoreError> {
    let commit = async move {
        tokio::time::sleep(batching::until_tick(batching::COMMIT_TICK)).await;
        store.commit(&txn).await
    };

    let task = AbortOnDropHandle::new(tokio::spawn(commit.in_current_span()));
    task.await.map_err(|error| StoreError::Ambiguous(error.to_string()))?
}

/// 409: the writer does not lead any more.
pub fn leadership_lost() -> Status {
    Status::failure(409, "LeadershipLost", "the leadership that this request was made under does not stand any more")
}
