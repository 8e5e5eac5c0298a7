//! The nodes that make requests with a certificate which is about to expire, has expired, or is revoked.
//!
//! Only the server sees which certificate a connection was opened with. A node's files may hold a newer one.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use xebec_pki::CertificateSummary;

const NODE_PREFIX: &str = "system:node:";
/// An agent renews with a quarter of the validity left, and a stock kubelet with a tenth at the latest.
const LEFT_PERCENT_MIN: i64 = 8;
/// Time without such a request after which a node counts as renewed. Its heartbeats come every 10 s.
const REMEMBERED_SECONDS: i64 = 45;
const NODES_MAX: usize = 5000;

struct Use {
    expires_unix_seconds: i64,
    last_unix_seconds: i64,
}

#[derive(Default)]
pub struct ExpiringNodes(Mutex<BTreeMap<String, Use>>);

impl ExpiringNodes {
    /// Notes a request. One with a certificate that has time left takes no lock.
    pub(super) fn observe(&self, user: &str, certificate: &CertificateSummary, now_unix_seconds: i64) {
        let end = certificate.not_after_unix_seconds;
        self.observe_validity(user, certificate.not_before_unix_seconds..end, now_unix_seconds);
    }

    fn observe_validity(&self, user: &str, validity: std::ops::Range<i64>, now_unix_seconds: i64) {
        let Some(node) = user.strip_prefix(NODE_PREFIX) else { return };
        if (validity.end - now_unix_seconds) * 100 > (validity.end - validity.start) * LEFT_PERCENT_MIN {
            return;
        }

        let mut nodes = self.0.lock();
        if nodes.len() < NODES_MAX || nodes.contains_key(node) {
            let used = Use { expires_unix_seconds: validity.end, last_unix_seconds: now_unix_seconds };
            nodes.insert(node.to_owned(), used);
        }
    }

    /// By node, when its certificate expires, in seconds since the epoch.
    pub fn current(&self, now_unix_seconds: i64) -> BTreeMap<String, i64> {
        let mut nodes = self.0.lock();
        nodes.retain(|_, used| (now_unix_seconds - used.last_unix_seconds).abs() <= REMEMBERED_SECONDS);
        nodes.iter().map(|(node, used)| (node.clone(), used.expires_unix_seconds)).collect()
    }
}

/// By node, its last request, in seconds since the epoch.
#[derive(Default)]
pub struct RevokedNodes(Mutex<BTreeMap<String, i64>>);

impl RevokedNodes {
    pub(super) fn observe(&self, user: &str, now_unix_seconds: i64) {
        let Some(node) = user.strip_prefix(NODE_PREFIX) else { return };
        let mut nodes = self.0.lock();
        if nodes.len() < NODES_MAX || nodes.contains_key(node) {
            nodes.insert(node.to_owned(), now_unix_seconds);
        }
    }

    pub fn current(&self, now_unix_seconds: i64) -> Vec<String> {
        let mut nodes = self.0.lock();
        nodes.retain(|_, last| (now_unix_seconds - *last).abs() <= REMEMBERED_SECONDS);
        nodes.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_listed_while_it_presents_a_revoked_certificate() {
        let revoked = RevokedNodes::default();
        revoked.observe("system:node:n1", 1000);
        revoked.observe("alice", 1000);

        assert_eq!(revoked.current(1010), ["n1"]);
        assert!(revoked.current(1001 + REMEMBERED_SECONDS).is_empty());
    }

    #[test]
    fn a_node_is_listed_while_it_uses_a_certificate_whose_renewal_is_overdue() {
        let expiring = ExpiringNodes::default();
        expiring.observe_validity("system:node:due", 0..1200, 1000);
        expiring.observe_validity("system:node:overdue", 0..1050, 1000);
        expiring.observe_validity("system:node:expired", 0..900, 1000);
        expiring.observe_validity("alice", 0..1050, 1000);

        assert_eq!(expiring.current(1010), [("expired".into(), 900), ("overdue".into(), 1050)].into());
        assert_eq!(expiring.current(1001 + REMEMBERED_SECONDS), BTreeMap::new());
    }
}
