//! Time limits.

use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::time::Instant;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns the first success of `attempt`, or its last error once `limit` has passed.
pub async fn retry<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

/// The work is boxed: each level of nested time limits would otherwise double the size of the future.
pub fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> impl Future<Output = Result<T>> {
    let work = Box::pin(work);
    async move { tokio::time::timeout(limit, work).await.map_err(|_| anyhow!("no response within {} s", limit.as_secs()))? }
}
