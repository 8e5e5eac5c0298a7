//! Whether this API server is in touch with the store.
//!
//! A master that is cut off from the others keeps the connections of its clients, but has no news for them, and nothing tells a
//! watcher that it waits in vain. So a server out of touch ends its watches, begins none, and asks its clients to connect
//! anew: behind a balancer they find another master.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

/// Between two questions to the store.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time that the store may take to answer one.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Without an answer for so long, the server is out of touch. The election of a new leader takes less.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// What is known of the way to the store.
pub struct StoreHealth {
    stop: CancellationToken,
    /// Cancelled when the server gets out of touch; another one takes its place when it is back.
    watches: Mutex<CancellationToken>,
    /// Tells that clients should connect anew; again at every look at which the store is silent.
    goaway_wanted: Notify,
}

impl StoreHealth {
    /// In touch until shown otherwise, for a server that ends with `stop`.
    pub fn new(stop: CancellationToken) -> Self {
        Self { watches: Mutex::new(stop.child_token()), stop, goaway_wanted: Notify::new() }
    }

    /// Cancelled as soon as a watch that begins now must end; `None`: it must not begin.
    pub fn watches(&self) -> Option<CancellationToken> {
        Some(self.watches.lock().clone()).filter(|watches| !watches.is_cancelled())
    }

    /// Waits until clients should be asked to connect anew.
    pub async fn goaway_wanted(&self) {
        self.goaway_wanted.notified().await;
    }

    /// Asks the store for ever. `answers` is a question that only a store with a leader and a majority answers.
    pub async fn follow<Answer: Future<Output = bool>>(&self, answers: impl Fn() -> Answer) {
        let mut looks = tokio::time::interval(LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        loop {
            looks.tick().await;
            let asked = Instant::now();
            if timeout(ANSWER_MAX, answers()).await == Ok(true) {
                heard = asked;
                self.regain();
            } else if heard.elapsed() >= SILENCE_MAX {
                self.lose();
            }
        }
    }

    fn regain(&self) {
        let mut watches = self.watches.lock();
        if watches.is_cancelled() && !self.stop.is_cancelled() {
            tracing::info!("the store answers again");
            *watches = self.stop.child_token();
        }
    }

    fn lose(&self) {
        let watches = self.watches.lock();
        if !watches.is_cancelled() {
            tracing::warn!("the store does not answer: watches end, clients are asked to turn to other API servers");
            watches.cancel();
        }
        self.goaway_wanted.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[tokio::test(start_paused = true)]
    async fn watches_end_when_the_store_is_silent_and_begin_when_it_answers() {
        let store_health = Arc::new(StoreHealth::new(CancellationToken::new()));
        let answers = Arc::new(AtomicBool::new(true));
        let (followed, store) = (Arc::clone(&store_health), Arc::clone(&answers));
        let answer = move || {
            let answers = Arc::clone(&store);
            async move {
                if !answers.load(Ordering::Relaxed) {
                    std::future::pending::<()>().await;
                }
                true
            }
        };
        let following = tokio::spawn(async move { followed.follow(answer).await });
        let watch = store_health.watches().expect("in touch");
        assert!(timeout(SILENCE_MAX * 10, watch.cancelled()).await.is_err(), "the store answers");
        answers.store(false, Ordering::Relaxed);
        let silent = Instant::now();
        timeout(SILENCE_MAX * 10, watch.cancelled()).await.expect("the watch ends");
        assert!(silent.elapsed() >= SILENCE_MAX - LOOK_INTERVAL);
        assert!(silent.elapsed() <= SILENCE_MAX + LOOK_INTERVAL + ANSWER_MAX);
        assert!(store_health.watches().is_none());
        // Who comes while it lasts is turned away, too.
        for _ in 0..3 {
            timeout(LOOK_INTERVAL + ANSWER_MAX, store_health.goaway_wanted()).await.expect("clients are turned away");
        }
        answers.store(true, Ordering::Relaxed);
        let mut looks = tokio::time::interval(LOOK_INTERVAL);
        let back = async {
            while store_health.watches().is_none() {
                looks.tick().await;
            }
        };
        timeout(SILENCE_MAX, back).await.expect("watches begin again");
        following.abort();
    }
}
