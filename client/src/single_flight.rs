//! Attempts at the same thing, one at a time, of which one success can serve all that wait.

use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;

#[derive(Default)]
pub(crate) struct SingleFlight {
    turn: Mutex<()>,
    shared_results: AtomicU64,
}

impl SingleFlight {
    /// Runs `attempt` in its turn; `None` if another attempt has had a shared result while this one waited.
    pub(crate) async fn run<T>(&self, attempt: impl Future<Output = T>, is_shared: impl Fn(&T) -> bool) -> Option<T> {
        let before = self.shared_results.load(Ordering::Relaxed);
        let _turn = self.turn.lock().await;
        if self.shared_results.load(Ordering::Relaxed) != before {
            return None;
        }

        let result = attempt.await;
        self.shared_results.fetch_add(is_shared(&result).into(), Ordering::Relaxed);
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn those_who_wait_try_in_turn_until_a_result_is_shared() {
        let flight = SingleFlight::default();
        let attempt = |succeeds: bool| {
            let attempt = async move {
                tokio::task::yield_now().await;
                succeeds
            };
            flight.run(attempt, |succeeded| *succeeded)
        };
        let results = futures::future::join_all([false, true, true, false].map(attempt)).await;
        assert_eq!(results, [Some(false), Some(true), None, None]);
        assert_eq!(attempt(true).await, Some(true));
    }
}
