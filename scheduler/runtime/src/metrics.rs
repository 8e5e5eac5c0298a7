//! The scheduler's metrics, under the names that kube-scheduler's dashboards and alerts use.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use std::time::Duration;

use crate::state::Sizes;

/// Pods with more attempts share one series.
const ATTEMPTS_LABEL_MAX: u32 = 15;

static EXTENSION_POINTS: xebec_metrics::Histogram = xebec_metrics::Histogram::new(
    "scheduler_framework_extension_point_duration_seconds",
    "Time of one phase of an attempt",
    &[0.0001, 0.0002, 0.0004, 0.0008, 0.0016, 0.0032, 0.0064, 0.0128, 0.0256, 0.0512, 0.1024, 0.2048],
);
static INCOMING: xebec_metrics::Counter =
    xebec_metrics::Counter::new("scheduler_queue_incoming_pods_total", "Pods that entered a queue");

/// Records a phase of an attempt, under the name of upstream's extension point.
pub(crate) fn record_phase(extension_point: &str, profile: &str, status: &str, duration: Duration) {
    let labels = [("extension_point", extension_point), ("profile", profile), ("status", status)];
    EXTENSION_POINTS.observe(&labels, duration.as_secs_f64());
}

/// Counts a pod that enters a queue from outside or after an attempt. Moves between the queues are not counted.
pub(crate) fn count_incoming(event: &str, queue: &str) {
    INCOMING.inc(&[("event", event), ("queue", queue)]);
}

type Labels<const N: usize> = [(&'static str, String); N];
type Histograms<const N: usize> = Family<Labels<N>, Histogram, fn() -> Histogram>;

/// All metric families.
pub(crate) struct Metrics {
    registry: Registry,
    /// 1 while this process leads.
    pub(crate) leading: Gauge,
    pub(crate) algorithm_duration: Histogram,
    pub(crate) preemption_attempts: Counter,
    pub(crate) preemption_victims: Histogram,
    attempts: Family<Labels<2>, Counter>,
    attempt_duration: Histograms<2>,
    pod_attempts: Histogram,
    pod_duration: Histograms<1>,
    pending: Family<Labels<1>, Gauge>,
    cache_size: Family<Labels<1>, Gauge>,
    cache_nodes: Gauge,
}

impl Metrics {
    /// `election` is the name of the leader election, and `profiles` those of the profiles.
    pub(crate) fn new(election: &str, profiles: &[String]) -> Self {
        let leading = Family::<Labels<1>, Gauge>::default();
        let mut all = Self {
            registry: Registry::default(),
            leading: leading.get_or_create_owned(&[("name", election.to_owned())]),
            algorithm_duration: Histogram::new(exponential_buckets(0.001, 2.0, 15)),
            preemption_attempts: Counter::default(),
            preemption_victims: Histogram::new(exponential_buckets(1.0, 2.0, 7)),
            attempts: Family::default(),
            attempt_duration: Histograms::new_with_constructor(|| Histogram::new(exponential_buckets(0.001, 2.0, 15))),
            pod_attempts: Histogram::new(exponential_buckets(1.0, 2.0, 5)),
            pod_duration: Histograms::new_with_constructor(|| Histogram::new(exponential_buckets(0.01, 2.0, 20))),
            pending: Family::default(),
            cache_size: Family::default(),
            cache_nodes: Gauge::default(),
        };
        all.registry.register("leader_election_master_status", "1 while this process leads", leading);
        let own = all.registry.sub_registry_with_prefix("scheduler");
        own.register("schedule_attempts", "Attempts to schedule a pod", all.attempts.clone());
        own.register(
            "scheduling_attempt_duration_seconds",
            "Time of an attempt, with binding",
            all.attempt_duration.clone(),
        );
        own.register(
            "scheduling_algorithm_duration_seconds",
            "Time to filter and score",
            all.algorithm_duration.clone(),
        );
        own.register("pod_scheduling_attempts", "Attempts until a pod was bound", all.pod_attempts.clone());
        own.register(
            "pod_scheduling_sli_duration_seconds",
            "Time from first attempt to binding",
            all.pod_duration.clone(),
        );
        own.register("preemption_attempts", "Searches for victims", all.preemption_attempts.clone());
        own.register("preemption_victims", "Victims of one preemption", all.preemption_victims.clone());
        own.register("pending_pods", "Pods that wait to be scheduled", all.pending.clone());
        own.register("cache_size", "Nodes, pods and assumed pods in the cache", all.cache_size.clone());
        own.register("cache_nodes", "Nodes in the cache", all.cache_nodes.clone());
        // A series that starts at 0 lets `rate()` see the first attempt.
        for result in ["scheduled", "unschedulable", "error"] {
            profiles.iter().for_each(|profile| drop(all.attempts.get_or_create(&attempt_labels(profile, result))));
        }
        all
    }

    /// Records one attempt; `result` is `scheduled`, `unschedulable` or `error`.
    pub(crate) fn attempt(&self, profile: &str, result: &str, duration: Duration) {
        let labels = attempt_labels(profile, result);
        self.attempts.get_or_create(&labels).inc();
        self.attempt_duration.get_or_create(&labels).observe(duration.as_secs_f64());
    }

    /// Records a pod that was bound after so many attempts, and so long after the first.
    pub(crate) fn bound(&self, attempts: u32, duration: Duration) {
        let label = if attempts < ATTEMPTS_LABEL_MAX { attempts.to_string() } else { format!("{ATTEMPTS_LABEL_MAX}+") };
        self.pod_attempts.observe(attempts.into());
        self.pod_duration.get_or_create(&[("attempts", label)]).observe(duration.as_secs_f64());
    }

    pub(crate) fn encode(&self, sizes: &Sizes) -> String {
        let value = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let queues = [
            ("active", sizes.active),
            ("backoff", sizes.backoff),
            ("unschedulable", sizes.unschedulable),
            ("gated", sizes.gated),
        ];
        for (queue, count) in queues {
            self.pending.get_or_create(&[("queue", queue.to_owned())]).set(value(count));
        }
        for (kind, count) in [("nodes", sizes.nodes), ("pods", sizes.pods), ("assumed_pods", sizes.assumed)] {
            self.cache_size.get_or_create(&[("type", kind.to_owned())]).set(value(count));
        }
        self.cache_nodes.set(value(sizes.nodes));
        xebec_metrics::encode(&["rest_client_", "scheduler_", "xebec_events_", "xebec_panics_"])
            + &xebec_metrics::encode_registry(&self.registry)
    }
}

fn attempt_labels(profile: &str, result: &str) -> Labels<2> {
    [("profile", profile.to_owned()), ("result", result.to_owned())]
}
