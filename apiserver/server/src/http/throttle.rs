//! A bound on the computing that waits in the runtime's queue.
//!
//! Tokio runs tasks in turn. With hundreds of requests ready to compute, a turn of the store's connection, of an election
//! or of a heartbeat would come only once a second. Throttled futures wait here instead, and enter the queue a few at a
//! time.

use std::pin::pin;
use std::task::Poll;
use tokio::sync::Semaphore;

/// Futures that are let into the queue for each of the runtime's threads.
const RUNNABLE_PER_THREAD: usize = 4;

/// The line in which throttled futures wait, first come first served.
pub struct Throttle(Semaphore);

impl Default for Throttle {
    fn default() -> Self {
        Self(Semaphore::new(RUNNABLE_PER_THREAD * std::thread::available_parallelism().map_or(1, usize::from)))
    }
}

impl Throttle {
    /// Runs `future`. It takes no place while it waits for something else.
    pub async fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            let permit = self.0.acquire().await;
            // The permit is held across a turn of all other tasks; held only during the poll, it would limit nothing.
            tokio::task::yield_now().await;
            if let Poll::Ready(output) = futures::poll!(&mut future) {
                return output;
            }
            drop(permit);
            futures::pending!();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn another_task_gets_its_turn_before_most_of_a_backlog() {
        let (throttle, done) = (Arc::new(Throttle(Semaphore::new(2))), Arc::new(AtomicUsize::new(0)));
        let (open, gate) = tokio::sync::watch::channel(false);
        let mut backlog = tokio::task::JoinSet::new();
        for _ in 0..1000 {
            let (throttle, done, mut gate) = (Arc::clone(&throttle), Arc::clone(&done), gate.clone());
            backlog.spawn(async move {
                let work = async {
                    done.fetch_add(1, Ordering::Relaxed);
                    gate.wait_for(|is_open| *is_open).await.is_ok()
                };
                throttle.run(work).await
            });
        }
        let before_its_turn = tokio::spawn(async move { done.load(Ordering::Relaxed) }).await.unwrap();
        assert!(before_its_turn < 100, "{before_its_turn}");
        open.send_replace(true);
        assert_eq!(backlog.join_all().await, [true; 1000]);
    }
}
