//! Deadlines and retries of requests that go to the leader.

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};
use xebec_proto::was_not_sent;

use crate::{error::RequestFailure, types::MemberId};

/// How long a request may take, a change of leader included (etcd: 5 s plus two election timeouts).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// Pause before a request that nobody took is tried again, unless the leader changes before.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Waits for another leader: for long if there is none, briefly if the known one does not answer.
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

/// Whether a call surely did nothing: the other side does not lead, or could not even be connected to.
pub(crate) fn is_untouched(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition || was_not_sent(status)
}

/// Awaits `future` no longer than `limit`, as a request failure.
pub(crate) async fn limited<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, RequestFailure> {
    timeout(limit, future).await.map_err(|_| RequestFailure::Timeout)
}
