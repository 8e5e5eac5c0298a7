//! A bound on the computing that waits in the runtime's queue.
//!
//! Tokio runs tasks in turn. With hundreds of requests ready to compute, a turn of the store's connection, of an election
//! or of a heartbeat would come only once a second. Throttled futures wait here instead, and enter the queue a few at a
//! time.

use crate::backlog::Backlog;
use std::hash::{BuildHasher as _, RandomState};
use std::pin::{Pin, pin};
use std::task::Poll;
use tokio::sync::Semaphore;

/// Futures that are let into the queue for each of the runtime's threads.
const RUNNABLE_PER_THREAD: usize = 4;
/// The users of a [`FairThrottle`] are hashed into this many lines.
const USER_LINES: usize = 1024;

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
        self.run_in(None, pin!(future)).await
    }

    /// As [`Self::run`]. While `future` waits here, it counts in `backlog`.
    pub async fn run_in<F: Future>(&self, backlog: Option<&Backlog>, future: Pin<&mut F>) -> F::Output {
        poll_with_permit(|| self.0.acquire(), backlog, future).await
    }
}

/// A throttle in whose line each user has only a few places, so that one user's backlog does not delay another's requests.
pub struct FairThrottle {
    all: Throttle,
    by_user: Box<[Semaphore]>,
    hasher: RandomState,
}

impl Default for FairThrottle {
    fn default() -> Self {
        let all = Throttle::default();
        // One user can still keep every thread busy.
        let by_user = (0..USER_LINES).map(|_| Semaphore::new(all.0.available_permits())).collect();
        Self { all, by_user, hasher: RandomState::new() }
    }
}

impl FairThrottle {
    /// The line of this user. Its Events have another, so that they do not halve the rate of the writes that they report.
    pub fn line_of(&self, user: &str, is_event: bool) -> usize {
        self.hasher.hash_one((user, is_event)) as usize % USER_LINES
    }

    /// As [`Throttle::run_in`], for a user of this line.
    pub async fn run<F: Future>(&self, line: usize, backlog: Option<&Backlog>, future: Pin<&mut F>) -> F::Output {
        let acquire = || async { (self.by_user[line].acquire().await, self.all.0.acquire().await) };
        poll_with_permit(acquire, backlog, future).await
    }
}

async fn poll_with_permit<A: Future, F: Future>(
    acquire: impl Fn() -> A,
    backlog: Option<&Backlog>,
    mut future: Pin<&mut F>,
) -> F::Output {
    loop {
        let mut turn = backlog.map(Backlog::enter);
        let permit = acquire().await;
        // The permit is held across a turn of all other tasks; held only during the poll, it would limit nothing.
        tokio::task::yield_now().await;

        if let Some(turn) = &mut turn {
            turn.begin();
        }
        if let Poll::Ready(output) = futures::poll!(&mut future) {
            return output;
        }
        drop((permit, turn));
        futures::pending!();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn a_request_passes_most_of_another_users_backlog() {
        let throttle = Arc::new(FairThrottle::default());
        let places = throttle.all.0.available_permits();
        let done = Arc::new(AtomicUsize::new(0));
        let request = |line| {
            let throttle = Arc::clone(&throttle);
            let done = Arc::clone(&done);
            async move { throttle.run(line, None, pin!(async { done.fetch_add(1, Ordering::Relaxed) })).await }
        };

        let backlog: tokio::task::JoinSet<_> = (0..100 * places).map(|_| request(0)).collect();
        let ahead_of_it = tokio::spawn(request(1)).await.unwrap();

        assert!(ahead_of_it < 10 * places, "{ahead_of_it}");
        assert_eq!(backlog.join_all().await.len(), 100 * places);
    }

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
