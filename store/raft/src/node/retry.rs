//! Deadlines and retries of requests that go to the leader.

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};
use xebec_proto::was_not_sent;

use crate::{error::RequestFailure, types::MemberId};

/// The request timeout, which allows for a leader change (etcd: 5 s plus two election timeouts).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// Pause before retrying a request that had no effect, unless the leader changes sooner.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Waits for a leader change: until the deadline if there is no leader, briefly if the known one did not respond.
pub(crate) async fn pause(
    leaders: &mut tokio::sync::watch::Receiver<Option<MemberId>>,
    leader: Option<MemberId>,
    deadline: Instant,
) {
    let until = if leader.is_some() { Instant::now() + RETRY_PAUSE } else { deadline };
    if let Ok(Err(closed)) = timeout_at(until.min(deadline), leaders.changed()).await {
        tracing::debug!(%closed, "Raft has stopped");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Whether an RPC certainly had no effect: the peer is not the leader, or the connection failed.
pub(crate) fn is_untouched(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition || was_not_sent(status)
}

/// Awaits `future` for at most `limit`, then fails with a timeout.
pub(crate) async fn limited<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, RequestFailure> {
    timeout(limit, future).await.map_err(|_| RequestFailure::Timeout)
}
