//! Overlapping connection attempts, as in RFC 8305. A node that hangs would otherwise use up a webhook's timeout.

use futures::{StreamExt as _, stream::FuturesUnordered};
use std::time::Duration;

/// Time after which the next attempt starts beside those that have not ended.
const ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// The first success, or all failures in the order in which they came.
pub(super) async fn first_success<T, E>(attempts: Vec<impl Future<Output = Result<T, E>>>) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();

    loop {
        running.extend(waiting.next());
        match tokio::time::timeout(ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(failure))) => failures.push(failure),
            Ok(None) => return Err(failures),
            Err(_elapsed) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn after(seconds: u64, result: Result<u8, u8>) -> Result<u8, u8> {
        tokio::time::timeout(Duration::from_secs(seconds), std::future::pending::<()>()).await.unwrap_err();
        result
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_is_overtaken_but_not_given_up() {
        assert_eq!(first_success(vec![after(0, Ok(1)), after(0, Ok(2))]).await, Ok(1));
        assert_eq!(first_success(vec![after(9, Ok(1)), after(0, Ok(2))]).await, Ok(2));
        assert_eq!(first_success(vec![after(9, Ok(1)), after(0, Err(2))]).await, Ok(1));
        assert_eq!(first_success(vec![after(9, Err(1)), after(0, Err(2))]).await, Err(vec![2, 1]));
    }
}
