//! The write requests that wait for a CPU (ADR 0114).
//!
//! A call to the store wakes every process of every master, however little it holds. So while writes are waiting to be computed,
//! they go first, and their commits join that call. Without any, nothing waits: a request that is running, or is waiting for
//! something else, is not in the backlog.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// An overloaded server's backlog never ends.
const WAIT_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Backlog {
    waiting: AtomicUsize,
    turn_ended: Notify,
}

/// One turn of a request on a CPU, from when it could run until it has.
pub struct Turn<'a> {
    backlog: &'a Backlog,
    is_waiting: bool,
}

impl Backlog {
    /// Counts a request until its turn begins or is dropped.
    pub fn enter(&self) -> Turn<'_> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        Turn { backlog: self, is_waiting: true }
    }

    /// Lets the backlog run, with the requests that arrive meanwhile.
    pub async fn until_empty(&self) {
        let emptied = async {
            loop {
                // The tasks that are ready may be requests that have not entered yet.
                tokio::task::yield_now().await;
                let turn_ended = self.turn_ended.notified();
                if self.is_empty() {
                    return;
                }
                turn_ended.await;
            }
        };

        // Expiry is no failure: the caller goes on with what has gathered.
        tokio::time::timeout(WAIT_MAX, emptied).await.unwrap_or_default();
    }

    /// Whether no write waits for a CPU.
    fn is_empty(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) == 0
    }
}

impl Turn<'_> {
    /// The request has a CPU.
    pub fn begin(&mut self) {
        if std::mem::take(&mut self.is_waiting) {
            self.backlog.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.begin();
        if self.backlog.is_empty() {
            self.backlog.turn_ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, advance};

    async fn time_until_empty(backlog: &Backlog) -> Duration {
        let begun = Instant::now();
        backlog.until_empty().await;
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_only_while_writes_wait_for_a_cpu() {
        let backlog = Backlog::default();
        assert_eq!(time_until_empty(&backlog).await, Duration::ZERO);

        let mut running = backlog.enter();
        assert_eq!(time_until_empty(&backlog).await, WAIT_MAX);
        running.begin();
        assert_eq!(time_until_empty(&backlog).await, Duration::ZERO);

        let cancelled = backlog.enter();
        let cancel = async move {
            advance(WAIT_MAX / 5).await;
            drop(cancelled);
        };
        assert_eq!(tokio::join!(time_until_empty(&backlog), cancel).0, WAIT_MAX / 5);
    }
}
