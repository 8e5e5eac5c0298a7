//! Nodes' Lease renewals wait for a common tick.
//!
//! Alone, a renewal wakes every process of every master, and costs three fsyncs. Renewals that arrive together share Raft
//! entries, fsyncs and watch responses. Each is still a transaction of its own, and is acknowledged only once it is durable.

use std::time::{Duration, SystemTime};
use xebec_apiserver_core::User;
use xebec_apiserver_core::request::{RequestInfo, Verb};

/// A twentieth of a kubelet's default interval. Ticks follow the wall clock, so that all masters have the same.
const TICK: Duration = Duration::from_millis(500);

/// Waits for the next tick, if the request is a node's renewal of its Lease.
pub(super) async fn wait_for_tick(info: &RequestInfo, user: &User) {
    if is_renewal(info, user) {
        tokio::time::sleep(until_tick(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())).await;
    }
}

fn is_renewal(info: &RequestInfo, user: &User) -> bool {
    matches!(info.verb, Verb::Update | Verb::Patch)
        && info.resource == "leases"
        && info.namespace == "kube-node-lease"
        && user.node_name() == Some(info.name.as_str())
}

fn until_tick(now: Duration) -> Duration {
    TICK - Duration::from_nanos(u64::from(now.subsec_nanos() % TICK.subsec_nanos()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use xebec_apiserver_core::request::Query;

    #[test]
    fn renewals_of_one_interval_get_the_same_tick() {
        for (now, tick) in [(7000, 7500), (7001, 7500), (7499, 7500), (7500, 8000)] {
            let now = Duration::from_millis(now);
            assert_eq!(now + until_tick(now), Duration::from_millis(tick));
        }
    }

    #[test]
    fn only_a_nodes_write_of_its_own_lease_waits() {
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
