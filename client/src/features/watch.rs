//! Follows the published features for a control loop, with a cache's barrier at an election.
//!
//! The document is polled. A failed read keeps the last state, so what must not rest on a stale one uses [`FeatureWatch::read`].

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{FeatureFlags, FeatureGates, GateList, Published};
use crate::error_text::with_causes;

/// Time between two reads.
const POLL_PERIOD: Duration = Duration::from_secs(10);
/// The same while nothing is published: each read is a refusal in the API server's audit log.
const UNPUBLISHED_POLL_PERIOD: Duration = Duration::from_secs(60);
/// Pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longest wait for a response. An API server's own deadline is as long.
const READ_MAX: Duration = Duration::from_secs(60);

type Handler = Box<dyn Fn(&FeatureGates) + Send + Sync>;

/// The gates of one component. Clones share them.
#[derive(Clone)]
pub struct FeatureWatch(Arc<Shared>);

struct Shared {
    client: kube::Client,
    flags: FeatureFlags,
    gates: Mutex<Arc<FeatureGates>>,
    /// Held while `gates` changes, so that each handler sees every state in order.
    handlers: Mutex<Vec<Handler>>,
    /// How often a current state has been asked for, the start included.
    requested: watch::Sender<u64>,
    /// The value of `requested` when the last successful read began.
    answered: watch::Sender<u64>,
}

impl FeatureWatch {
    /// Reads the features until `stop`.
    pub fn start(client: kube::Client, flags: FeatureFlags, stop: &CancellationToken) -> Self {
        let features = Self(Arc::new(Shared {
            client,
            gates: Mutex::new(Arc::new(FeatureGates::new(None, &flags))),
            flags,
            handlers: Mutex::default(),
            requested: watch::Sender::new(1),
            answered: watch::Sender::new(0),
        }));
        tokio::spawn(stop.clone().run_until_cancelled_owned(features.clone().follow()));
        features
    }

    /// The state at the last read.
    pub fn gates(&self) -> Arc<FeatureGates> {
        Arc::clone(&self.0.gates.lock())
    }

    /// The state now.
    ///
    /// # Errors
    /// The request has failed.
    pub async fn read(&self) -> kube::Result<FeatureGates> {
        let published = super::read(&self.0.client).await?;
        Ok(FeatureGates::new(published.as_ref(), &self.0.flags))
    }

    /// Calls `handler` with the present state, and after each change.
    pub fn on_change(&self, handler: impl Fn(&FeatureGates) + Send + Sync + 'static) {
        let mut handlers = self.0.handlers.lock();
        handler(&self.gates());
        handlers.push(Box::new(handler));
    }

    /// Starts a read, for which [`Self::caught_up`] then waits.
    pub fn catch_up(&self) {
        self.0.requested.send_modify(|count| *count += 1);
    }

    /// Waits for the result of a read that began after the start, and after the last [`Self::catch_up`].
    pub async fn caught_up(&self) {
        let requested = *self.0.requested.borrow();
        let mut answered = self.0.answered.subscribe();
        answered.wait_for(|answered| *answered >= requested).await.expect("the sender lives in self");
    }

    async fn follow(self) {
        let mut requests = self.0.requested.subscribe();
        let mut last = None;
        loop {
            let request = *requests.borrow_and_update();
            let poll = async {
                let pause = self.poll(request, &mut last).await;
                tokio::time::sleep(pause).await;
            };
            tokio::select! {
                biased;
                _ = requests.changed() => {}
                () = poll => {}
            }
        }
    }

    /// Reads once, and returns the pause until the next read. `last` is the result of the last successful one.
    async fn poll(&self, request: u64, last: &mut Option<Option<Published>>) -> Duration {
        let published = match timeout(READ_MAX, super::read(&self.0.client)).await {
            Ok(Ok(published)) => published,
            // The caches report an API server that is down.
            Ok(Err(error)) if crate::failure::status(&error).is_none() => return RETRY_PAUSE,
            Ok(Err(error)) => {
                tracing::warn!(error = with_causes(&error), "failed to read the cluster's features; retrying");
                return RETRY_PAUSE;
            }
            Err(_) => return RETRY_PAUSE,
        };
        let pause = if published.is_some() { POLL_PERIOD } else { UNPUBLISHED_POLL_PERIOD };

        if last.as_ref() != Some(&published) {
            self.adopt(published.as_ref());
            *last = Some(published);
        }
        self.0.answered.send_replace(request);
        pause
    }

    fn adopt(&self, published: Option<&Published>) {
        match published {
            Some(published) => tracing::info!(version = published.version, "following the cluster's features"),
            None => tracing::warn!(
                "the API server publishes no features; set those of Kubernetes 1.36 and later that it has with --feature-gates"
            ),
        }

        let gates = Arc::new(FeatureGates::new(published, &self.0.flags));
        for (gate, is_on) in GateList::last_values(&self.0.flags.feature_gates) {
            if is_on && gates.is_off(gate) {
                tracing::warn!(gate, "a feature gate is set to true, but is off in the cluster");
            }
        }

        let handlers = self.0.handlers.lock();
        *self.0.gates.lock() = Arc::clone(&gates);
        for handler in &*handlers {
            handler(&gates);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const GATE: &str = "DRADeviceTaints";

    /// Responds with this code, and on success with this state of the gate.
    fn server(response: &Arc<Mutex<(u16, bool)>>) -> kube::Client {
        let response = Arc::clone(response);
        let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            let body = match *response.lock() {
                (200, is_on) => json!({"version": "1.37", "gates": {GATE: is_on}}),
                (code, _) => json!({"status": "Failure", "reason": "Test", "code": code}),
            };
            let body = kube::client::Body::from(body.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(response.lock().0).body(body))
        });
        kube::Client::new(service, "default")
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_read_keeps_the_gates_and_holds_up_a_new_leader() {
        let response = Arc::new(Mutex::new((200, true)));
        let features = FeatureWatch::start(server(&response), FeatureFlags::default(), &CancellationToken::new());
        features.caught_up().await;
        assert!(features.gates().is_on(GATE));

        *response.lock() = (500, false);
        features.catch_up();
        assert!(timeout(POLL_PERIOD * 3, features.caught_up()).await.is_err());
        assert!(features.gates().is_on(GATE));

        *response.lock() = (200, false);
        features.caught_up().await;
        assert!(features.gates().is_off(GATE));
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_publishes_nothing_leaves_the_gates_unknown() {
        for code in [403, 404] {
            let client = server(&Arc::new(Mutex::new((code, true))));
            let features = FeatureWatch::start(client, FeatureFlags::default(), &CancellationToken::new());
            features.caught_up().await;
            assert_eq!(features.gates().state(GATE), None);
        }
    }
}
