//! Time limits.

use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::time::Instant;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const TRANSIENT_PAUSE: Duration = Duration::from_secs(2);
/// Time after which the same reason for waiting is printed again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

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

/// One time limit for several requests, which follow each other or run side by side.
#[derive(Clone, Copy)]
pub struct Deadline {
    start: Instant,
    limit: Duration,
}

impl Deadline {
    pub fn after(limit: Duration) -> Self {
        Self { start: Instant::now(), limit }
    }

    /// As [`within`].
    pub fn limit<T>(self, work: impl Future<Output = Result<T>>) -> impl Future<Output = Result<T>> {
        let work = tokio::time::timeout_at(self.start + self.limit, Box::pin(work));
        async move { work.await.map_err(|_| anyhow!("no response within {} s", self.limit.as_secs()))? }
    }
}

/// A failure that may pass without any change on this machine. It reads as its cause does.
#[derive(Debug, thiserror::Error)]
#[error("{}", xebec_client::error_text::with_causes(.0.as_ref()))]
struct Transient(anyhow::Error);

/// Marks a failure that [`while_transient`] waits out.
pub fn transient(error: impl Into<anyhow::Error>) -> anyhow::Error {
    Transient(error.into()).into()
}

/// Repeats `attempt` after each [`transient`] failure until `limit` has passed, and says what it waits for.
pub async fn while_transient(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    let mut said = String::new();
    let mut said_at = started;
    loop {
        let reason = match attempt().await {
            Err(error) if error.is::<Transient>() && started.elapsed() < limit => format!("{error:#}"),
            result => return result,
        };

        if reason != said || said_at.elapsed() > REMINDER_INTERVAL {
            errln!("waiting, for up to {} s more: {reason}", limit.saturating_sub(started.elapsed()).as_secs());
            said = reason;
            said_at = Instant::now();
        }
        // Machines that have booted together spread out.
        tokio::time::sleep(TRANSIENT_PAUSE.mul_f64(rand::random_range(0.5..1.5))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_transient_failure_is_waited_out() {
        let mut failures = vec![anyhow!("bad flag"), transient(anyhow!("no master"))];
        let ended = while_transient(Duration::MAX, async || Err(failures.pop().unwrap())).await;
        assert_eq!(ended.unwrap_err().to_string(), "bad flag");

        let ended = while_transient(Duration::ZERO, async || Err(transient(anyhow!("no master")))).await;
        assert_eq!(ended.unwrap_err().to_string(), "no master");
    }
}
