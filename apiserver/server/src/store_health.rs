//! Store health: whether this API server can reach a store member that has a quorum.
//!
//! A partitioned master keeps its clients' connections but has no events for them, and a watcher cannot tell that from a quiet
//! resource. So while the store is unreachable the server ends its watches, rejects new ones and sends GOAWAY; behind a load
//! balancer its clients then reach another master.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

/// Interval of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time without a successful probe after which the store counts as unreachable. A Raft election takes less.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// Whether the store is reachable.
pub struct StoreHealth {
    stop: CancellationToken,
    /// Cancelled when the store becomes unreachable, and replaced when it is reachable again.
    watches: Mutex<CancellationToken>,
    /// Notified at every failed probe while the store is unreachable: clients should reconnect.
    goaway_wanted: Notify,
}

impl StoreHealth {
    /// Healthy until probes fail, for a server that exits at `stop`.
    pub fn new(stop: CancellationToken) -> Self {
        Self { watches: Mutex::new(stop.child_token()), stop, goaway_wanted: Notify::new() }
    }

    /// Cancelled as soon as a watch that begins now must end; `None`: it must not begin.
    pub fn watches(&self) -> Option<CancellationToken> {
        Some(self.watches.lock().clone()).filter(|watches| !watches.is_cancelled())
    }

    /// Waits until clients should be sent GOAWAY.
    pub async fn goaway_wanted(&self) {
        self.goaway_wanted.notified().await;
    }

    /// Probes the store for ever, with a request that succeeds only if it has a leader and a quorum.
    pub async fn follow<Probe: Future<Output = bool>>(&self, probe: impl Fn() -> Probe) {
        let mut ticks = tokio::time::interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut last_success = Instant::now();
        loop {
            ticks.tick().await;
            let sent = Instant::now();
            if timeout(PROBE_TIMEOUT, probe()).await == Ok(true) {
                last_success = sent;
                self.mark_reachable();
            } else if last_success.elapsed() >= UNREACHABLE_AFTER {
                self.mark_unreachable();
            }
        }
    }

    fn mark_reachable(&self) {
        let mut watches = self.watches.lock();
        if watches.is_cancelled() && !self.stop.is_cancelled() {
            tracing::info!("store is reachable again");
            *watches = self.stop.child_token();
        }
    }

    fn mark_unreachable(&self) {
        let watches = self.watches.lock();
        if !watches.is_cancelled() {
            tracing::warn!("store is unreachable; ending watches and sending GOAWAY to clients");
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
        let followed = Arc::clone(&store_health);
        let store = Arc::clone(&answers);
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
        assert!(timeout(UNREACHABLE_AFTER * 10, watch.cancelled()).await.is_err(), "the store answers");
        answers.store(false, Ordering::Relaxed);
        let silent = Instant::now();
        timeout(UNREACHABLE_AFTER * 10, watch.cancelled()).await.expect("the watch ends");
        assert!(silent.elapsed() >= UNREACHABLE_AFTER - PROBE_INTERVAL);
        assert!(silent.elapsed() <= UNREACHABLE_AFTER + PROBE_INTERVAL + PROBE_TIMEOUT);
        assert!(store_health.watches().is_none());
        // Clients that connect meanwhile get GOAWAY too.
        for _ in 0..3 {
            timeout(PROBE_INTERVAL + PROBE_TIMEOUT, store_health.goaway_wanted())
                .await
                .expect("clients are turned away");
        }
        answers.store(true, Ordering::Relaxed);
        let mut looks = tokio::time::interval(PROBE_INTERVAL);
        let back = async {
            while store_health.watches().is_none() {
                looks.tick().await;
            }
        };
        timeout(UNREACHABLE_AFTER, back).await.expect("watches begin again");
        following.abort();
    }
}
