//! Hedged requests, for a node's heartbeats.
//!
//! A master that is cut off from the others still answers pings, and holds a write for as long as its store may need: after a
//! slow period, for nearly the whole node monitor grace period. So a request that is late is sent again on another connection,
//! which reaches the next master. The earlier attempts are not cancelled, because all masters may be slow.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use xebec_client::{ConnectError, Connection, failure};

/// Connections take the masters in turn, so of two more at least one reaches another master. Each is dialed when it is used.
const CONNECTIONS: usize = 3;
/// The API server holds a renewal for up to a second, to write it with others.
const HEDGE_DELAY_MIN: Duration = Duration::from_secs(2);

pub(crate) struct HedgedClient {
    clients: [kube::Client; CONNECTIONS],
    /// The index of the one that answered last.
    preferred: AtomicUsize,
    hedge_delay: Duration,
}

impl HedgedClient {
    /// It begins on `connection`, which then needs no pings. If other traffic delays a heartbeat there, it moves to one of its own.
    pub(crate) fn connect(connection: &Connection, hedge_delay: Duration) -> Result<Self, ConnectError> {
        let client = || connection.separate().client();
        Ok(Self::new([connection.client()?, client()?, client()?], hedge_delay))
    }

    pub(super) fn new(clients: [kube::Client; CONNECTIONS], hedge_delay: Duration) -> Self {
        Self { clients, preferred: AtomicUsize::new(0), hedge_delay: hedge_delay.max(HEDGE_DELAY_MIN) }
    }

    /// For a request that can wait.
    pub(super) fn preferred(&self) -> kube::Client {
        self.clients[self.preferred.load(Ordering::Relaxed)].clone()
    }

    /// The first success or rejection of an idempotent request, or the last failure once no attempt is in flight.
    pub(super) async fn send<T, Attempt>(&self, request: impl Fn(kube::Client) -> Attempt) -> Result<T, kube::Error>
    where
        Attempt: Future<Output = Result<T, kube::Error>>,
    {
        let first = self.preferred.load(Ordering::Relaxed);
        let indexes = (first..first + CONNECTIONS).map(|index| index % CONNECTIONS);
        let mut unsent = indexes.map(|index| request(self.clients[index].clone()).map(move |result| (index, result)));
        let mut in_flight = FuturesUnordered::new();

        loop {
            in_flight.extend(unsent.next());
            if let Ok(Some((index, result))) = tokio::time::timeout(self.hedge_delay, in_flight.next()).await
                && (in_flight.is_empty() || !result.as_ref().is_err_and(is_unavailable))
            {
                self.preferred.store(index, Ordering::Relaxed);
                return result;
            }
        }
    }
}

/// Whether another master could answer differently.
fn is_unavailable(error: &kube::Error) -> bool {
    failure::status(error).is_none_or(|(code, _)| code == 429 || code >= 500)
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::pending};

    use tokio::time::{Instant, timeout};

    use super::*;

    /// A master that responds with `code` after so many `seconds`.
    fn master((seconds, code): (u64, u16)) -> kube::Client {
        let service = tower::service_fn(move |_| async move {
            timeout(Duration::from_secs(seconds), pending::<()>()).await.unwrap_err();
            let body = serde_json::json!({"status": "Failure", "code": code}).to_string();
            Ok::<_, Infallible>(http::Response::builder().status(code).body(body).unwrap())
        });
        kube::Client::new(service, "default")
    }

    async fn seconds_and_code(client: &HedgedClient) -> (u64, u16) {
        let begun = Instant::now();
        let result = client.send(|client| async move { client.request_text(http::Request::default()).await }).await;
        (begun.elapsed().as_secs(), result.map_or_else(|error| failure::status(&error).unwrap().0, |_| 200))
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_answer_counts_and_the_next_request_goes_there() {
        for (case, masters, first, second) in [
            ("in time", [(9, 200), (0, 200), (0, 200)], (9, 200), (9, 200)),
            ("one is cut off", [(48, 504), (1, 200), (0, 200)], (11, 200), (1, 200)),
            ("two connections reach it", [(48, 504), (48, 504), (1, 200)], (21, 200), (1, 200)),
            ("all are slow", [(35, 200); 3], (35, 200), (35, 200)),
            ("only the slow one works", [(15, 200), (0, 503), (0, 429)], (15, 200), (15, 200)),
            ("a rejection", [(48, 504), (1, 404), (0, 200)], (11, 404), (1, 404)),
            ("all fail", [(48, 504); 3], (68, 504), (68, 504)),
        ] {
            let client = HedgedClient::new(masters.map(master), Duration::from_secs(10));
            assert_eq!([seconds_and_code(&client).await, seconds_and_code(&client).await], [first, second], "{case}");
        }
    }
}
