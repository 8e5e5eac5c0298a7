//! The durations and counts that kube-prometheus reads of a kubelet and of kube-proxy, under upstream's names.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use xebec_metrics::{Counter, DEFAULT_BUCKETS, Gauge, Histogram, text};

/// The prefixes of what the kubelet's `/metrics` has of these.
pub(crate) const KUBELET_PREFIXES: [&str; 6] =
    ["kubelet_", "kubeproxy_", "rest_client_", "storage_", "xebec_events_", "xebec_panics_"];
/// In seconds, for what may pull an image or attach a disk.
const SLOW_BUCKETS: &[f64] =
    &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0];

pub(crate) static RUNTIME_OPERATIONS: Counter = Counter::new("kubelet_runtime_operations_total", "CRI calls");
pub(crate) static RUNTIME_ERRORS: Counter = Counter::new("kubelet_runtime_operations_errors_total", "Failed CRI calls");
pub(crate) static RUNTIME_DURATION: Histogram =
    Histogram::new("kubelet_runtime_operations_duration_seconds", "Time of a CRI call", SLOW_BUCKETS);
pub(crate) static RELIST_DURATION: Histogram =
    Histogram::new("kubelet_pleg_relist_duration_seconds", "Time to list the runtime's pods", DEFAULT_BUCKETS);
pub(crate) static RELIST_INTERVAL: Histogram = Histogram::new(
    "kubelet_pleg_relist_interval_seconds",
    "Time between two lists of the runtime's pods",
    DEFAULT_BUCKETS,
);
pub(crate) static POD_START: Histogram =
    Histogram::new("kubelet_pod_start_duration_seconds", "Time from first seeing a pod until it runs", SLOW_BUCKETS);
pub(crate) static POD_WORKER: Histogram =
    Histogram::new("kubelet_pod_worker_duration_seconds", "Time of one sync of a pod", SLOW_BUCKETS);
pub(crate) static CGROUP_MANAGER: Histogram =
    Histogram::new("kubelet_cgroup_manager_duration_seconds", "Time to change a pod's cgroup", DEFAULT_BUCKETS);
pub(crate) static STORAGE_OPERATION: Histogram =
    Histogram::new("storage_operation_duration_seconds", "Time to mount or unmount a pod's volumes", SLOW_BUCKETS);
pub(crate) static CLIENT_CERTIFICATE_TTL: Gauge =
    Gauge::new("kubelet_certificate_manager_client_ttl_seconds", "Validity left of the client certificate");
pub(crate) static SERVER_CERTIFICATE_TTL: Gauge =
    Gauge::new("kubelet_certificate_manager_server_ttl_seconds", "Validity left of the serving certificate");
pub(crate) static CLIENT_RENEWAL_ERRORS: Counter = Counter::new(
    "kubelet_certificate_manager_client_expiration_renew_errors",
    "Failed renewals of the client certificate",
);
pub(crate) static SERVER_RENEWAL_ERRORS: Counter =
    Counter::new("kubelet_server_expiration_renew_errors", "Failed renewals of the serving certificate");
pub(crate) static PROXY_SYNC: Histogram = Histogram::new(
    "kubeproxy_sync_proxy_rules_duration_seconds",
    "Time to compute and apply the service rules",
    DEFAULT_BUCKETS,
);
pub(crate) static NETWORK_PROGRAMMING: Histogram = Histogram::new(
    "kubeproxy_network_programming_duration_seconds",
    "Time from seeing a change of a Service or its endpoints until the rules have it",
    SLOW_BUCKETS,
);

/// Times the mounting or unmounting of a pod's volumes.
pub(crate) async fn storage_operation<T, E>(name: &str, operation: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let started = std::time::Instant::now();
    let result = operation.await;
    let status = if result.is_ok() { "success" } else { "fail-unknown" };
    STORAGE_OPERATION.observe(&[("operation_name", name), ("status", status)], started.elapsed().as_secs_f64());
    result
}

/// One kubelet's counters of events, by name and rendered labels.
#[derive(Default)]
pub(crate) struct Counters(Mutex<BTreeMap<(&'static str, String), u64>>);

impl Counters {
    pub(crate) fn count(&self, name: &'static str, labels: &[(&str, &str)]) {
        *self.0.lock().entry((name, text::label_set(labels))).or_default() += 1;
    }

    /// Drops the series of a pod that is gone, which bounds their number.
    pub(crate) fn forget_pod(&self, uid: &str) {
        let label = format!("pod_uid=\"{uid}\"");
        self.0.lock().retain(|(_, labels), _| !labels.contains(&label));
    }

    /// The name, labels and count of each series whose name begins with `prefix`.
    pub(crate) fn series(&self, prefix: &str) -> Vec<(&'static str, String, u64)> {
        let all = self.0.lock();
        let matching = all.iter().filter(|((name, _), _)| name.starts_with(prefix));
        matching.map(|((name, labels), count)| (*name, labels.clone(), *count)).collect()
    }
}
