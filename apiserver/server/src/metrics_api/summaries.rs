//! The kubelets' `/stats/summary`, fetched on demand and cached briefly.

use crate::egress::{Egress, EgressError};
use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use http::header::HOST;
use http_body_util::{BodyExt as _, Empty, Limited};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use xebec_apiserver_core::resource_metrics::Summary;

/// Time for which a summary, or the failure to get one, is reused.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// Time for one kubelet to respond.
const KUBELET_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for all kubelets of one request; nodes that were not reached by then are left out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Kubelet requests in flight, for all clients together.
const FETCHES_MAX: usize = 64;
/// Largest summary, in bytes.
const SUMMARY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// When a node's summary expires, and the summary. Locked during a fetch, so that concurrent requests share it.
type Slot = Arc<tokio::sync::Mutex<Option<(Instant, Option<Arc<Summary>>)>>>;

/// The summaries that were recently asked for.
pub struct Summaries {
    slots: Mutex<HashMap<String, Slot>>,
    fetches: Semaphore,
}

impl Default for Summaries {
    fn default() -> Self {
        Self { slots: Mutex::default(), fetches: Semaphore::new(FETCHES_MAX) }
    }
}

impl Summaries {
    /// The summaries of those of `nodes` whose kubelets respond.
    pub(super) async fn of(&self, egress: &Egress, nodes: BTreeSet<String>) -> HashMap<String, Arc<Summary>> {
        let now = Instant::now();
        let deadline = now + REQUEST_TIMEOUT;
        let lookups: Vec<_> = {
            let mut slots = self.slots.lock();
            let is_fresh =
                |slot: &Slot| slot.try_lock().is_ok_and(|slot| slot.as_ref().is_some_and(|(expiry, _)| *expiry > now));
            slots.retain(|_, slot| Arc::strong_count(slot) > 1 || is_fresh(slot));

            let lookup = |node: String| {
                let slot = Arc::clone(slots.entry(node.clone()).or_default());
                timeout_at(deadline, self.one(egress, node, slot))
            };
            nodes.into_iter().map(lookup).collect()
        };
        join_all(lookups).await.into_iter().filter_map(|found| found.ok()?).collect()
    }

    async fn one(&self, egress: &Egress, node: String, slot: Slot) -> Option<(String, Arc<Summary>)> {
        let mut slot = slot.lock().await;
        if slot.as_ref().is_none_or(|(expiry, _)| *expiry <= Instant::now()) {
            let _fetching = self.fetches.acquire().await.ok()?;
            let fetched = timeout(KUBELET_TIMEOUT, Box::pin(fetch(egress, &node))).await;
            let fetched = fetched.unwrap_or_else(|_| Err(EgressError::Failed("timed out".into())));
            let summary =
                fetched.inspect_err(|error| tracing::warn!(node, %error, "failed to fetch a kubelet's stats summary"));
            *slot = Some((Instant::now() + CACHE_TTL, summary.ok().map(Arc::new)));
        }
        Some((node, slot.as_ref()?.1.clone()?))
    }
}

async fn fetch(egress: &Egress, node: &str) -> Result<Summary, EgressError> {
    let (connection, endpoint) = egress.kubelet(node).await?;
    let request = Request::get("/stats/summary?only_cpu_and_memory=true").header(HOST, endpoint.to_string());
    let response =
        connection.send(request.body(Empty::<Bytes>::new()).map_err(|error| EgressError::of(&error))?).await?;
    if !response.status().is_success() {
        return Err(EgressError::Failed(format!("the kubelet responded with {}", response.status())));
    }

    let body = Limited::new(response.into_body(), SUMMARY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| EgressError::Failed(error.to_string()))?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| EgressError::of(&error))
}
