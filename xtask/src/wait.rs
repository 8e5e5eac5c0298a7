//! Retrying a check until it passes.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause grows, since the attempts take CPU time from what they wait for.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);

/// Returns the first success of `attempt`, or its last error once `limit` has passed.
pub fn until<T>(condition: &str, limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < limit => {
                thread::sleep((started.elapsed() / 4).clamp(RETRY_PAUSE, RETRY_PAUSE_MAX))
            }
            result => return result.map_err(|error| error.context(format!("timed out waiting until {condition}"))),
        }
    }
}
