//! The controllers' metrics, under the names that kube-controller-manager's dashboards and alerts use.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Metric, Registry},
};

use crate::run::LEADERSHIP;

type Name = [(&'static str, &'static str); 1];
type Seconds = Gauge<f64, AtomicU64>;
type Durations = Family<Name, Histogram, fn() -> Histogram>;

/// All metric families.
pub(crate) struct Metrics {
    registry: Registry,
    /// 1 while this process leads.
    pub(crate) leading: Gauge,
    adds: Family<Name, Counter>,
    retries: Family<Name, Counter>,
    corrections: Family<Name, Counter>,
    depth: Family<Name, Gauge>,
    queue_duration: Durations,
    work_duration: Durations,
    unfinished_work: Family<Name, Seconds>,
    longest_running: Family<Name, Seconds>,
}

/// The series of one controller's work queue.
pub(crate) struct QueueMetrics {
    pub(crate) adds: Counter,
    pub(crate) retries: Counter,
    pub(crate) corrections: Counter,
    pub(crate) depth: Gauge,
    pub(crate) queue_duration: Histogram,
    pub(crate) work_duration: Histogram,
    pub(crate) unfinished_work: Seconds,
    pub(crate) longest_running: Seconds,
}

fn register<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

impl Default for Metrics {
    fn default() -> Self {
        Self::of(LEADERSHIP)
    }
}

impl Metrics {
    pub(crate) fn of(leadership: &'static str) -> Self {
        let durations = || Durations::new_with_constructor(|| Histogram::new(exponential_buckets(1e-8, 10.0, 10)));
        let mut registry = Registry::default();
        let leading: Family<Name, Gauge> =
            register(&mut registry, "leader_election_master_status", "1 while this process leads", Family::default());
        let leading = leading.get_or_create(&[("name", leadership)]).clone();

        let corrections = register(
            &mut registry,
            "xebec_controller_resync_corrections",
            "Reconciles that wrote although only the resync had enqueued their key",
            Family::default(),
        );

        let queues = registry.sub_registry_with_prefix("workqueue");
        Self {
            leading,
            corrections,
            adds: register(queues, "adds", "Keys added to the queue", Family::default()),
            retries: register(queues, "retries", "Failed reconciles", Family::default()),
            depth: register(queues, "depth", "Keys that wait in the queue", Family::default()),
            queue_duration: register(queues, "queue_duration_seconds", "Time that a key waited", durations()),
            work_duration: register(queues, "work_duration_seconds", "Time that a reconcile took", durations()),
            unfinished_work: register(
                queues,
                "unfinished_work_seconds",
                "Age of all reconciles in flight",
                Family::default(),
            ),
            longest_running: register(
                queues,
                "longest_running_processor_seconds",
                "Age of the oldest reconcile in flight",
                Family::default(),
            ),
            registry,
        }
    }

    pub(crate) fn queue(&self, controller: &'static str) -> QueueMetrics {
        let name = [("name", controller)];
        QueueMetrics {
            adds: self.adds.get_or_create(&name).clone(),
            retries: self.retries.get_or_create(&name).clone(),
            corrections: self.corrections.get_or_create(&name).clone(),
            depth: self.depth.get_or_create(&name).clone(),
            queue_duration: self.queue_duration.get_or_create(&name).clone(),
            work_duration: self.work_duration.get_or_create(&name).clone(),
            unfinished_work: self.unfinished_work.get_or_create(&name).clone(),
            longest_running: self.longest_running.get_or_create(&name).clone(),
        }
    }

    pub(crate) fn encode(&self) -> String {
        xebec_metrics::encode(&["rest_client_", "xebec_events_", "xebec_panics_"])
            + &xebec_metrics::encode_families(&crate::workload_metrics::PREFIXES)
            + &xebec_metrics::encode_registry(&self.registry)
    }
}
