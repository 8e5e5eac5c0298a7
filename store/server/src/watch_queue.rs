//! Response queues of slow watchers, with a limit on their total size.
//!
//! Each stream has its own queue, so a full one blocks no other stream. But a queue of large responses takes megabytes,
//! and there may be thousands of streams, so large responses reserve budget while queued. Without budget, a response
//! waits until its own queue is empty. Every client can thus have one response in flight, and stalled clients cannot
//! starve the others.

use prost::Message;
use tokio::sync::mpsc::{Sender, error::SendError};
use tonic::Status;

use crate::{metered::SMALL_RESPONSE_BYTES, response_budget::ResponseBudget, watch_wire::WatchAnswer};

/// The watch budget is this fraction (1/n) of the response budget. It is separate, because stalled watchers would
/// otherwise make reads fail indefinitely.
pub(crate) const BUDGET_PART: usize = 4;

/// Bytes of a response's events, counted in full for each watcher that shares them.
fn event_bytes(answer: &WatchAnswer) -> usize {
    let plain_bytes = if answer.response.events.is_empty() { 0 } else { answer.response.encoded_len() };
    answer.events.len() + plain_bytes
}

/// Waits for queue space and queues a response. Fails if the client disconnected.
pub(crate) async fn send(
    budget: &ResponseBudget,
    queue: &Sender<Result<WatchAnswer, Status>>,
    mut answer: WatchAnswer,
) -> Result<(), SendError<()>> {
    let bytes = event_bytes(&answer);
    if bytes > SMALL_RESPONSE_BYTES {
        answer.share = budget.try_reserve(bytes);
    }
    let is_covered = bytes <= SMALL_RESPONSE_BYTES || answer.share.is_some();
    let places = if is_covered { 1 } else { queue.max_capacity() };
    if let Some(place) = queue.reserve_many(places).await?.next() {
        place.send(Ok(answer));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use tokio::sync::mpsc;
    use xebec_proto::etcdserverpb::WatchResponse;

    use super::*;

    const LARGE_BYTES: usize = 1 << 20;

    fn answer(bytes: usize) -> WatchAnswer {
        WatchAnswer { events: Bytes::from(vec![0; bytes]), ..WatchResponse::default().into() }
    }

    #[tokio::test]
    async fn without_budget_a_client_has_one_large_response_ahead_and_small_ones_pass() {
        // Budget for one response, which counts twice while it is encoded.
        let budget = ResponseBudget::new(2 * LARGE_BYTES);
        let (slow, mut slow_end) = mpsc::channel(4);
        let (other, mut other_end) = mpsc::channel(4);
        let queue = |queue, bytes| send(&budget, queue, answer(bytes)).now_or_never().is_some();

        assert!(queue(&slow, LARGE_BYTES), "within the budget");
        assert!(!queue(&slow, LARGE_BYTES), "the client has not taken the first");
        assert!(queue(&slow, 10) && queue(&slow, 10));

        assert!(queue(&other, LARGE_BYTES), "nobody waits for another client");
        assert!(!queue(&other, LARGE_BYTES));

        for _ in 0..3 {
            assert!(slow_end.recv().await.unwrap().is_ok());
        }
        // The reservation was released with its response.
        assert_eq!(budget.reserved_bytes(), 0);
        assert!(queue(&other, LARGE_BYTES));

        drop(slow_end);
        assert!(send(&budget, &slow, answer(10)).await.is_err(), "the client is gone");
        assert!(other_end.recv().await.is_some());
    }
}
