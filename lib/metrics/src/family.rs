//! Counters, gauges and histograms with labels, and their text format.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{OnceLock, atomic::AtomicU64},
    time::Instant,
};

use parking_lot::Mutex;
use prometheus_client::{
    encoding::text,
    metrics::{
        counter,
        family::{Family, MetricConstructor},
        gauge, histogram,
    },
    registry::{Metric, Registry},
};

/// Those of Prometheus' client libraries, in seconds.
pub const DEFAULT_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

type Labels = Vec<(&'static str, String)>;

/// A registry for each metric, so that an endpoint can choose among them.
static REGISTRIES: Mutex<BTreeMap<&str, Registry>> = Mutex::new(BTreeMap::new());

fn register<M: Metric + Clone>(name: &'static str, help: &str, metric: M) -> M {
    let mut registry = Registry::default();
    // The library adds the suffix to a counter's name.
    registry.register(name.trim_end_matches("_total"), help, metric.clone());
    REGISTRIES.lock().insert(name, registry);
    metric
}

fn owned(labels: &[(&'static str, &str)]) -> Labels {
    labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
}

/// Another process's metrics, in the text format.
static RELAYED: Mutex<String> = Mutex::new(String::new());

/// Sets metrics that this process serves for another one, which has no port. Their names must differ from its own.
pub fn set_relayed(metrics: String) {
    *RELAYED.lock() = metrics;
}

/// The `process_*` metrics, those whose names begin with one of `prefixes`, and the [relayed](set_relayed) ones, in
/// Prometheus' text format.
pub fn encode(prefixes: &[&str]) -> String {
    [crate::process::encode(), encode_families(prefixes), RELAYED.lock().clone()].concat()
}

/// Only the metrics of this process whose names begin with one of `prefixes`.
pub fn encode_families(prefixes: &[&str]) -> String {
    let mut encoded = String::new();
    for (name, registry) in REGISTRIES.lock().iter() {
        if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            let mut own = String::new();
            text::encode_registry(&mut own, registry).expect("writing to a String cannot fail");

            // The library writes OpenMetrics, where a counter's samples end in `_total` and its metadata does not. Upstream
            // has counters with and without that suffix.
            let base = name.trim_end_matches("_total");
            encoded += &own.replace(&format!("\n{base}_total"), &format!("\n{name}")).replacen(
                &format!(" {base} "),
                &format!(" {name} "),
                2,
            );
        }
    }
    encoded
}

/// A registry whose counters all end in `_total`, in the text format 0.0.4. The library writes OpenMetrics, whose `HELP` and `TYPE`
/// lines lack that suffix, so that a parser of the older format takes the samples for untyped.
pub fn encode_registry(registry: &Registry) -> String {
    let mut open_metrics = String::new();
    text::encode_registry(&mut open_metrics, registry).expect("writing to a String cannot fail");

    let counters: BTreeSet<&str> =
        open_metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    let mut encoded = String::with_capacity(open_metrics.len());
    for line in open_metrics.split_inclusive('\n') {
        match line.strip_prefix("# ").and_then(|comment| comment.split(' ').nth(1)) {
            Some(name) if counters.contains(name) => encoded += &line.replacen(name, &format!("{name}_total"), 1),
            _ => encoded += line,
        }
    }
    encoded
}

/// A Prometheus counter: a value that only grows, for each set of labels.
pub struct Counter {
    name: &'static str,
    help: &'static str,
    family: OnceLock<Family<Labels, counter::Counter>>,
}

impl Counter {
    /// `help` has no full stop.
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help, family: OnceLock::new() }
    }

    /// Adds one.
    pub fn inc(&self, labels: &[(&'static str, &str)]) {
        self.family
            .get_or_init(|| register(self.name, self.help, Family::default()))
            .get_or_create(&owned(labels))
            .inc();
    }
}

/// A Prometheus gauge: a value that may rise and fall, for each set of labels.
pub struct Gauge {
    name: &'static str,
    help: &'static str,
    family: OnceLock<Family<Labels, gauge::Gauge<f64, AtomicU64>>>,
}

impl Gauge {
    /// `help` has no full stop.
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help, family: OnceLock::new() }
    }

    /// Sets the value.
    pub fn set(&self, labels: &[(&'static str, &str)], value: f64) {
        let family = self.family.get_or_init(|| register(self.name, self.help, Family::default()));
        family.get_or_create(&owned(labels)).set(value);
    }

    /// Ends a series, when what it describes is gone.
    pub fn remove(&self, labels: &[(&'static str, &str)]) {
        if let Some(family) = self.family.get() {
            family.remove(&owned(labels));
        }
    }
}

#[derive(Clone, Copy)]
struct Buckets(&'static [f64]);

impl MetricConstructor<histogram::Histogram> for Buckets {
    fn new_metric(&self) -> histogram::Histogram {
        histogram::Histogram::new(self.0.iter().copied())
    }
}

/// A Prometheus histogram: observations counted in buckets, for each set of labels.
pub struct Histogram {
    name: &'static str,
    help: &'static str,
    buckets: Buckets,
    family: OnceLock<Family<Labels, histogram::Histogram, Buckets>>,
}

impl Histogram {
    /// `help` has no full stop.
    pub const fn new(name: &'static str, help: &'static str, buckets: &'static [f64]) -> Self {
        Self { name, help, buckets: Buckets(buckets), family: OnceLock::new() }
    }

    fn series(&self, labels: &[(&'static str, &str)]) -> histogram::Histogram {
        let family = || register(self.name, self.help, Family::new_with_constructor(self.buckets));
        self.family.get_or_init(family).get_or_create_owned(&owned(labels))
    }

    /// Adds a sample.
    pub fn observe(&self, labels: &[(&'static str, &str)], value: f64) {
        self.series(labels).observe(value);
    }

    /// Adds the seconds until the timer is dropped.
    pub fn start(&self, labels: &[(&'static str, &str)]) -> Timer {
        Timer(self.series(labels), Instant::now())
    }
}

/// See [`Histogram::start`].
#[must_use = "it measures until it is dropped"]
pub struct Timer(histogram::Histogram, Instant);

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.observe(self.1.elapsed().as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registrys_counters_are_declared_under_their_samples_names() {
        let mut registry = Registry::default();
        registry.register("adds", "All adds", counter::Counter::<u64>::default());
        registry.register("depth", "Depth", gauge::Gauge::<i64>::default());

        let expected = "# HELP adds_total All adds.\n# TYPE adds_total counter\nadds_total 0\n\
            # HELP depth Depth.\n# TYPE depth gauge\ndepth 0\n";
        assert_eq!(encode_registry(&registry), expected);
    }

    #[test]
    fn an_endpoint_has_the_metrics_of_its_prefixes_and_of_the_process() {
        static REQUESTS: Counter = Counter::new("a_requests_total", "Requests");
        static WAIT: Histogram = Histogram::new("a_wait_seconds", "Waits", &[1.0]);
        static OTHER: Gauge = Gauge::new("b_size", "Size");
        REQUESTS.inc(&[("code", "200")]);
        WAIT.observe(&[], 2.0);
        OTHER.set(&[], 1.0);
        let text = encode(&["a_"]);
        for part in ["a_requests_total{code=\"200\"} 1\n", "le=\"1.0\"} 0\n", "\nprocess_resident_memory_bytes "] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(!text.contains("b_size") && !text.contains("# EOF"), "{text}");
    }
}
