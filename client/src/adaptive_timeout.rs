//! A timeout for reaching one of several servers. It is short while they respond quickly, so that a client soon passes over a
//! dead one. It doubles after each expiry, so that a client on a long link, or of servers that are all slow, connects in the end.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, error::Elapsed};

/// Go's default timeout for a TLS handshake.
const CEILING: Duration = Duration::from_secs(10);
/// The timeout after a success, as a multiple of the time that it took.
const MARGIN: u32 = 4;

#[derive(Debug)]
pub(crate) struct AdaptiveTimeout {
    floor: Duration,
    current: Mutex<Duration>,
}

impl AdaptiveTimeout {
    pub(crate) fn new(floor: Duration) -> Self {
        Self { floor, current: Mutex::new(floor) }
    }

    pub(crate) fn get(&self) -> Duration {
        *self.current.lock()
    }

    /// Awaits an attempt. An error, such as a refused connection, says nothing about the time that a success takes.
    pub(crate) async fn run<T, E>(&self, attempt: impl Future<Output = Result<T, E>>) -> Result<Result<T, E>, Elapsed> {
        let limit = self.get();
        let begun = Instant::now();
        let result = tokio::time::timeout(limit, attempt).await;

        let next = match &result {
            Ok(Ok(_)) => begun.elapsed() * MARGIN,
            Ok(Err(_)) => return result,
            Err(_) => limit * 2,
        };
        *self.current.lock() = next.min(CEILING).max(self.floor);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_server_is_reached_after_a_few_attempts_and_then_at_once() {
        let timeout = AdaptiveTimeout::new(Duration::from_millis(300));
        let succeeds = async |millis| {
            let server =
                async { tokio::time::timeout(Duration::from_millis(millis), std::future::pending::<()>()).await };
            timeout.run(async { server.await.err().ok_or(()) }).await.is_ok()
        };

        for expected in [false, false, true, true] {
            assert_eq!(succeeds(1_000).await, expected);
        }
        assert!(succeeds(1).await);
        assert_eq!(timeout.get(), Duration::from_millis(300));
    }
}
