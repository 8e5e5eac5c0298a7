//! Nodes' heartbeats share a tick (ADR 0112). No other request waits for one: a client that writes in sequence would get one write a
//! tick.
//!
//! Alone, a write wakes every process of every master, and costs three fsyncs. Requests that arrive together share linearizable
//! reads, Raft entries, fsyncs and watch responses. Each is still a transaction of its own, acknowledged only once it is durable.
//!
//! The server's own probes and lease renewals are due on the same ticks, for the same reason.

use std::time::{Duration, SystemTime};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use xebec_apiserver_core::User;
use xebec_apiserver_core::request::{RequestInfo, Verb};

/// The tick of Lease renewals: a tenth of a kubelet's default interval.
const RENEWAL_TICK: Duration = Duration::from_secs(1);

/// Waits for the tick of renewals. The request must hold no seat yet.
pub async fn until_renewals_are_due() {
    tokio::time::sleep(until_tick(RENEWAL_TICK)).await;
}

/// Whether a node writes its own Lease.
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

/// The ticks from the next one on. They keep their phase after a delay, and a jump of the wall clock does not affect them.
pub fn interval(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(Instant::now() + until_tick(period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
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
        for (now, tick) in [(7000, 8000), (7001, 8000), (7999, 8000), (8000, 9000)] {
            let now = Duration::from_millis(now);
            assert_eq!(now + until_multiple(now, RENEWAL_TICK), Duration::from_millis(tick));
        }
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
