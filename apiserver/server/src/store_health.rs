//! Store health: whether this API server can reach a store member that has a quorum.
//!
//! A partitioned master keeps its clients' connections but has no events for them, and a watcher cannot tell that from a quiet
//! resource. So while the store is unreachable the server ends its watches, rejects new ones and sends GOAWAY; behind a load
//! balancer its clients then reach another master.

use crate::store::Timeouts;
use parking_lot::Mutex;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Interval of probes. One is in flight at a time, and its response counts however late it is.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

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

    /// Whether probes of the store succeed.
    pub fn is_reachable(&self) -> bool {
        !self.watches.lock().is_cancelled()
    }

    /// Waits until clients should be sent GOAWAY.
    pub async fn goaway_wanted(&self) {
        self.goaway_wanted.notified().await;
    }

    /// Probes the store for ever, with a request that succeeds only if it has a leader and a quorum. The store counts as
    /// unreachable once no probe has succeeded for longer than one of its failovers may take.
    pub async fn follow<Probe: Future<Output = bool>>(&self, timeouts: &Timeouts, probe: impl Fn() -> Probe) {
        let mut ticks = crate::ticks::interval(PROBE_INTERVAL);

        // Counted in ticks, so that a stall of this process is not held against the store.
        let mut silence = Duration::ZERO;
        let mut tick = async |silence: &mut Duration| {
            ticks.tick().await;
            if *silence > timeouts.silence() {
                self.mark_unreachable();
            }
            *silence += PROBE_INTERVAL;
        };

        loop {
            tick(&mut silence).await;

            let mut response = pin!(probe());
            let is_reachable = loop {
                tokio::select! {
                    biased;
                    is_reachable = &mut response => break is_reachable,
                    () = tick(&mut silence) => {}
                }
            };
            if is_reachable {
                silence = Duration::ZERO;
                self.mark_reachable();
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
    use tokio::time::{Instant, timeout};
    use xebec_proto::Latencies;

    /// With the default timeouts.
    const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn watches_outlast_a_store_that_answers_slowly() {
        let store_health = StoreHealth::new(CancellationToken::new());
        let timeouts = Timeouts::default();
        timeouts.observe(Some(&Latencies { election_timeout: Duration::from_secs(5), ..Latencies::default() }));
        let watch = store_health.watches().expect("in touch");

        let slowly = async || timeout(Duration::from_secs(8), std::future::pending::<()>()).await.is_err();
        assert!(timeout(Duration::from_secs(300), store_health.follow(&timeouts, slowly)).await.is_err());

        assert!(!watch.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn watches_end_when_the_store_is_silent_and_begin_when_it_answers() {
        let store_health = Arc::new(StoreHealth::new(CancellationToken::new()));
        let answers = Arc::new(AtomicBool::new(true));
        let followed = Arc::clone(&store_health);
        let store = Arc::clone(&answers);
        let answer = move || {
            let answers = Arc::clone(&store);
            async move {
                // As the store client does, it gives up in the end.
                answers.load(Ordering::Relaxed)
                    || timeout(UNREACHABLE_AFTER * 2, std::future::pending::<()>()).await.is_ok()
            }
        };
        let following = tokio::spawn(async move { followed.follow(&Timeouts::default(), answer).await });

        let watch = store_health.watches().expect("in touch");
        assert!(timeout(UNREACHABLE_AFTER * 10, watch.cancelled()).await.is_err(), "the store answers");

        answers.store(false, Ordering::Relaxed);
        let silent = Instant::now();
        timeout(UNREACHABLE_AFTER * 10, watch.cancelled()).await.expect("the watch ends");
        assert!(silent.elapsed() >= UNREACHABLE_AFTER - PROBE_INTERVAL);
        assert!(silent.elapsed() <= UNREACHABLE_AFTER + PROBE_INTERVAL);
        assert!(store_health.watches().is_none());

        // Clients that connect meanwhile get GOAWAY too.
        for _ in 0..3 {
            timeout(PROBE_INTERVAL * 2, store_health.goaway_wanted()).await.expect("clients are turned away");
        }

        answers.store(true, Ordering::Relaxed);
        let mut looks = tokio::time::interval(PROBE_INTERVAL);
        let back = async {
            while store_health.watches().is_none() {
                looks.tick().await;
            }
        };
        timeout(UNREACHABLE_AFTER * 3, back).await.expect("watches begin again");

        following.abort();
    }
}
