//! Nodes' heartbeats share a tick (ADR 0112). No other request waits for one: a client that writes in sequence would get one write a
//! tick.
//!
//! Alone, a write wakes every process of every master, and costs three fsyncs. Requests that arrive together share linearizable
//! reads, Raft entries, fsyncs and watch responses. Each is still a transaction of its own, acknowledged only once it is durable.

use std::cell::Cell;
use std::time::{Duration, SystemTime};
use xebec_apiserver_core::User;
use xebec_apiserver_core::request::{RequestInfo, Verb};

/// The tick of Lease renewals: a twentieth of a kubelet's default interval.
const RENEWAL_TICK: Duration = Duration::from_millis(500);
/// The ticks of deferred commits and reads. A write that reads first can still make the next commit.
pub const COMMIT_TICK: Duration = Duration::from_millis(100);
pub const READ_TICK: Duration = Duration::from_millis(50);

tokio::task_local! {
    static IS_DEFERRED: Cell<bool>;
}

/// Runs a request's handler, in which [`is_deferred`] then has this value.
pub fn scope<F: Future>(is_deferred: bool, handler: F) -> impl Future<Output = F::Output> {
    IS_DEFERRED.scope(Cell::new(is_deferred), handler)
}

/// Whether the current request's point reads and commits wait for a tick.
pub fn is_deferred() -> bool {
    IS_DEFERRED.try_with(Cell::get).unwrap_or(false)
}

/// For a request that takes a lock: its holders would pass at one for each tick, and users would wait behind them.
pub fn stop_deferring() {
    if is_deferred() {
        IS_DEFERRED.with(|is_deferred| is_deferred.set(false));
    }
}

/// Waits for the tick of renewals, if the request is one. It holds no seat yet.
pub async fn delay_renewal(info: &RequestInfo, user: &User) {
    if is_renewal(info, user) {
        tokio::time::sleep(until_tick(RENEWAL_TICK)).await;
    }
}

/// Whether a request is a heartbeat, and so is deferred.
pub fn is_renewal(info: &RequestInfo, user: &User) -> bool {
    matches!(info.verb, Verb::Update | Verb::Patch)
        && info.resource == "leases"
        && info.namespace == "kube-node-lease"
        && user.node_name() == Some(info.name.as_str())
}

/// The time until the next tick. Ticks follow the wall clock, so that all masters have the same.
pub fn until_tick(period: Duration) -> Duration {
    until_multiple(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), period)
}

fn until_multiple(now: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos(u64::try_from(now.as_nanos() % period.as_nanos()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use xebec_apiserver_core::request::Query;

    #[test]
    fn renewals_of_one_interval_get_the_same_tick() {
        for (now, tick) in [(7000, 7500), (7001, 7500), (7499, 7500), (7500, 8000)] {
            let now = Duration::from_millis(now);
            assert_eq!(now + until_multiple(now, RENEWAL_TICK), Duration::from_millis(tick));
        }
    }

    #[tokio::test]
    async fn a_request_that_stops_deferring_affects_no_other() {
        let handler = |stops: bool| async move {
            if stops {
                stop_deferring();
            }
            tokio::task::yield_now().await;
            is_deferred()
        };

        let deferred = tokio::join!(scope(true, handler(true)), scope(true, handler(false)), handler(true));
        assert_eq!(deferred, (false, true, false));
    }

    #[test]
    fn only_a_nodes_write_of_its_own_lease_is_a_renewal() {
        for (user, method, namespace, expected) in [
            ("system:node:n", "PUT", "kube-node-lease", true),
            ("system:node:n", "PATCH", "kube-node-lease", true),
            ("system:node:n", "GET", "kube-node-lease", false),
            ("system:node:n", "PUT", "kube-system", false),
            ("admin", "PUT", "kube-node-lease", false),
        ] {
            let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/n");
            let info = RequestInfo::new(method, &path, &Query::default());
            assert_eq!(is_renewal(&info, &User::new(user, &["system:nodes"])), expected, "{user} {method} {path}");
        }
    }
}
