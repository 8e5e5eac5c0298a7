//! A leader's work that no fence protects, such as calls to a cloud's API.
//!
//! A leader is replaced within seconds, and may learn of that much later. So such work is kept apart by time, as in upstream's
//! election: a leader does it only while a fenced write has recently proved its leadership, and a successor first waits for longer
//! than that. A leader without such a proof pauses and keeps its leadership, since the store may merely be slow.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use tokio::time::{Instant, sleep};

use crate::fence::{Fence, FenceDecision};

/// How long a fenced write is a proof, from when it was sent. The leader's Lease is written every 5 s.
const PROOF_MAX: Duration = Duration::from_secs(12);
/// Upstream's lease duration. What it has beyond [`PROOF_MAX`] is for the predecessor's requests in flight.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(15);

/// Runs `work` only while no other leader's can run. Call it once the leadership of `fence` has begun.
pub async fn run_unfenced<T>(fence: &Fence, work: impl Future<Output = T>) -> T {
    // An election by Lease has waited already, and without an election there is no other leader.
    if matches!(fence.decide(), FenceDecision::Plain) {
        return work.await;
    }

    tracing::info!(wait = ?SUCCESSOR_WAIT, "waiting until a previous leader has stopped");
    sleep(SUCCESSOR_WAIT).await;

    let is_recent = |sent: &Option<Instant>| sent.is_some_and(|sent| sent.elapsed() < PROOF_MAX);
    let mut confirmed = fence.confirmations();
    let mut work = pin!(work);
    loop {
        // Before every poll, so that a process that was stopped does not go on where it was.
        let while_proved = poll_fn(|context| {
            let is_proved = is_recent(&confirmed.borrow());
            if is_proved { work.as_mut().poll(context).map(Some) } else { Poll::Ready(None) }
        });
        if let Some(output) = while_proved.await {
            return output;
        }

        tracing::warn!("failed to renew the leader's Lease in time; pausing until it is renewed");
        confirmed.wait_for(is_recent).await.map(drop).expect("the fence holds the sender");
        tracing::info!("the leader's Lease was renewed; resuming");
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// The seconds of one minute in which work ran, if the leadership is confirmed at these.
    async fn seconds_of_work(fence: Fence, confirmations: &[u64]) -> Vec<u64> {
        let start = Instant::now();
        let mut seconds = Vec::new();

        let work = async {
            loop {
                seconds.push(start.elapsed().as_secs());
                tokio::time::sleep_until(Instant::now() + Duration::from_secs(1)).await;
            }
        };
        let confirm = async {
            for second in confirmations {
                tokio::time::sleep_until(start + Duration::from_secs(*second)).await;
                fence.confirm(Instant::now());
            }
        };
        let both = async { tokio::join!(run_unfenced::<()>(&fence, work), confirm) };
        timeout(Duration::from_millis(59_500), both).await.unwrap_err();
        seconds
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_works_only_with_a_recent_proof_and_after_its_predecessor_has_stopped() {
        let seconds = seconds_of_work(Fence::leading(Some("token")), &[0, 5, 10, 50]).await;
        assert_eq!(seconds, (15..22).chain(50..60).collect::<Vec<_>>());
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_without_a_token_does_not_wait() {
        assert_eq!(seconds_of_work(Fence::leading(None), &[]).await.len(), 60);
    }
}
