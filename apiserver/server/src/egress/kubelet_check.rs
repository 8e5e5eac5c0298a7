//! Which kubelets this server cannot call, as evidence for `xebec status`.
//!
//! Only those are tried whose calls have failed for a user. So a healthy cluster pays nothing, and neither does one whose masters are
//! not meant to reach its nodes.

use super::failed_calls::{FailedCalls, Failures};
use super::{Egress, EgressError, is_ready};
use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use http::header::HOST;
use http_body_util::Empty;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;
use xebec_api::{Status, meta};

/// Nodes whose failures are kept, and of those, how many one check tries.
const NODES_MAX: usize = 1000;
const PROBES_MAX: usize = 8;
/// Other nodes that are tried beside them, to tell their fault from this server's.
const CONTROLS_MAX: usize = 2;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const SLOW_CONNECTION: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct FailedKubelets(Mutex<BTreeMap<String, FailedCalls>>);

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KubeletCheck {
    /// By node. Each is ready.
    unreachable: BTreeMap<String, Failures>,
    /// Whether another node's kubelet has responded meanwhile.
    reaches_others: bool,
}

impl FailedKubelets {
    fn record(&self, node: &str, error: Option<&String>, now: Timestamp) {
        let mut nodes = self.0.lock();
        if nodes.len() >= NODES_MAX {
            nodes.retain(|_, calls| !calls.is_forgotten(now));
        }
        if nodes.len() < NODES_MAX || nodes.contains_key(node) {
            nodes.entry(node.to_owned()).or_default().record(error, now);
        }
    }

    /// Notes a failure to connect. A slow attempt is noted before it ends, since its client may not wait for that.
    pub(super) async fn attempt<T>(
        &self,
        node: &str,
        connecting: impl Future<Output = Result<T, EgressError>>,
    ) -> Result<T, EgressError> {
        let mut connecting = pin!(connecting);
        if let Ok(result) = tokio::time::timeout(SLOW_CONNECTION, &mut connecting).await {
            return result.inspect_err(|error| self.record(node, Some(&error.to_string()), Timestamp::now()));
        }

        let error = format!("no connection within {} s", SLOW_CONNECTION.as_secs());
        self.record(node, Some(&error), Timestamp::now());
        connecting.await
    }

    fn lasting(&self, now: Timestamp) -> BTreeMap<String, Failures> {
        self.0.lock().iter().filter_map(|(node, calls)| Some((node.clone(), calls.lasting(now)?))).collect()
    }
}

impl Egress {
    /// Notes that a kubelet was not reached, or has refused this server.
    pub fn record_kubelet_failure(&self, node: &str, error: &dyn Display) {
        self.failed_kubelets.record(node, Some(&error.to_string()), Timestamp::now());
    }

    /// Tries the ready nodes whose calls have kept failing.
    pub async fn check_kubelets(&self) -> Result<KubeletCheck, Status> {
        let mut failing = self.failed_kubelets.lasting(Timestamp::now());
        if failing.is_empty() {
            return Ok(KubeletCheck::default());
        }

        let nodes = self.objects.all_cached("", "nodes", "").await?;
        let ready: BTreeSet<_> = nodes.iter().filter(|node| is_ready(node)).map(meta::name).collect();
        let (mut probed, others): (Vec<_>, Vec<_>) = ready.into_iter().partition(|node| failing.contains_key(*node));
        probed.truncate(PROBES_MAX);
        if probed.is_empty() {
            return Ok(KubeletCheck::default());
        }
        probed.extend(others.into_iter().take(CONTROLS_MAX));

        let errors = join_all(probed.iter().map(|node| self.probe_kubelet(node))).await;
        let mut check = KubeletCheck { reaches_others: errors.contains(&None), ..KubeletCheck::default() };
        for (node, error) in probed.into_iter().zip(errors) {
            let Some(failures) = failing.remove(node) else { continue };
            self.failed_kubelets.record(node, error.as_ref(), Timestamp::now());
            if error.is_some() {
                check.unreachable.insert(node.to_owned(), failures);
            }
        }
        Ok(check)
    }

    /// Why the kubelet does not serve this server, if it does not.
    async fn probe_kubelet(&self, node: &str) -> Option<String> {
        let response = async {
            let (connection, endpoint) = self.kubelet(node).await?;
            let request = Request::get("/healthz").header(HOST, endpoint.to_string()).body(Empty::<Bytes>::new());
            connection.send(request.map_err(|error| EgressError::of(&error))?).await
        };

        match tokio::time::timeout(PROBE_TIMEOUT, response).await {
            Ok(Ok(response)) => refusal(response.status()),
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some(format!("no response within {} s", PROBE_TIMEOUT.as_secs())),
        }
    }
}

/// A kubelet sees only this server's certificate, so it cannot have refused the user.
pub fn refusal(status: http::StatusCode) -> Option<String> {
    matches!(status.as_u16(), 401 | 403).then(|| format!("it responds with {status}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn attempts_that_their_clients_give_up_count_as_failures() {
        let failed = FailedKubelets::default();

        for _ in 0..3 {
            let attempt = failed.attempt::<()>("n1", std::future::pending());
            assert!(tokio::time::timeout(2 * SLOW_CONNECTION, attempt).await.is_err());
        }

        assert!(failed.lasting(Timestamp::now()).contains_key("n1"));
    }

    #[test]
    fn forgotten_failures_make_room_for_new_ones() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let error = "refused".to_owned();
        let failed = FailedKubelets::default();
        let fail = |node: &str, second| (0..3).for_each(|_| failed.record(node, Some(&error), at(second)));

        (0..=NODES_MAX).for_each(|number| fail(&number.to_string(), 0));
        assert_eq!(failed.lasting(at(1)).len(), NODES_MAX);

        fail("later", 600);
        assert_eq!(failed.lasting(at(600)).into_keys().collect::<Vec<_>>(), ["later"]);
    }
}
