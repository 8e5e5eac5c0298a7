//! The writes of controllers, the scheduler and nodes that admission keeps denying.
//!
//! A user sees the denial of a request. These clients only retry, and many write no Event, so the self-check reports them.

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_apiserver_core::request::RequestInfo;

/// A quota that is full for a moment, as during a rollout, is no fault.
const LASTING_MIN: SignedDuration = SignedDuration::from_secs(30);
/// Longer than the longest pause between a controller's retries. After it, the client no longer wants to write.
const REMEMBERED: SignedDuration = SignedDuration::from_secs(75);
const ENTRIES_MAX: usize = 200;
/// Enough for the object's name, and then that of the webhook, the policy or the quota.
const MESSAGE_CHARS_MAX: usize = 600;
/// Upstream's words for the denials of webhooks and policies, quotas, and LimitRanges, and for a webhook's unusable patch.
const DENIAL_WORDS: [&str; 4] = ["admission webhook \"", " denied ", " quota: ", " usage per "];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Write {
    namespace: String,
    /// With its subresource.
    resource: String,
    /// Empty for a creation.
    name: String,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Denied {
    #[serde(flatten)]
    write: Write,
    since: Timestamp,
    last: Timestamp,
    message: String,
}

#[derive(Default)]
pub(crate) struct DeniedWrites {
    /// Spares a successful write the lock.
    has_any: AtomicBool,
    entries: Mutex<BTreeMap<Write, Denied>>,
}

impl DeniedWrites {
    /// Whether the outcome of this write is to be recorded. Nothing waits for an Event, and a denied pod has an Event of its own.
    pub(crate) fn concerns(user: &User, info: &RequestInfo) -> bool {
        let is_control_loop = ["system:kube-", "system:serviceaccount:kube-system:", "system:node:"]
            .iter()
            .any(|prefix| user.name.starts_with(prefix));
        let is_new_pod = info.resource == "pods" && info.name.is_empty();
        is_control_loop && info.is_resource && info.resource != "events" && !is_new_pod
    }

    pub(crate) fn record(&self, info: &RequestInfo, error: Option<&Status>, now: impl FnOnce() -> Timestamp) {
        let denial = error.filter(|status| DENIAL_WORDS.iter().any(|words| status.message.contains(words)));
        if denial.is_none() && (error.is_some() || !self.has_any.load(Ordering::Relaxed)) {
            return;
        }

        let resource = [info.resource.as_str(), &info.subresource].join("/").trim_end_matches('/').to_owned();
        let write = Write { namespace: info.namespace.clone(), resource, name: info.name.clone() };
        let mut entries = self.entries.lock();
        let before = entries.remove(&write);

        if let Some(status) = denial
            && entries.len() < ENTRIES_MAX
        {
            let now = now();
            let before = before.filter(|before| now.duration_since(before.last) <= REMEMBERED);
            let since = before.map_or(now, |before| before.since);
            let message = status.message.chars().take(MESSAGE_CHARS_MAX).collect();
            entries.insert(write.clone(), Denied { write, since, last: now, message });
        }
        self.has_any.store(!entries.is_empty(), Ordering::Relaxed);
    }

    pub(crate) fn lasting(&self, now: Timestamp) -> Vec<Denied> {
        let mut entries = self.entries.lock();
        entries.retain(|_, denied| now.duration_since(denied.last).abs() <= REMEMBERED);
        self.has_any.store(!entries.is_empty(), Ordering::Relaxed);

        entries.values().filter(|denied| denied.last.duration_since(denied.since) >= LASTING_MIN).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xebec_apiserver_core::request::Query;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_denial_counts_once_it_has_lasted_and_until_it_succeeds_or_is_given_up() {
        let info = RequestInfo::new("POST", "/apis/apps/v1/namespaces/shop/replicasets", &Query::default());
        let denial = Status::bad_request("exceeded quota: small, requested: count/replicasets.apps=1");
        let writes = DeniedWrites::default();

        writes.record(&info, Some(&denial), || at(0));
        writes.record(&info, Some(&Status::bad_request("something else")), || at(20));
        assert!(writes.lasting(at(35)).is_empty());

        writes.record(&info, Some(&denial), || at(40));
        assert_eq!(writes.lasting(at(100)).len(), 1);
        assert!(writes.lasting(at(120)).is_empty());

        for second in [200, 240] {
            writes.record(&info, Some(&denial), || at(second));
        }
        writes.record(&info, None, || at(241));
        assert!(writes.lasting(at(242)).is_empty());
    }
}
