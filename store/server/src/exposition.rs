//! Counters, gauges and histograms in the Prometheus text format 0.0.4.
//!
//! Not built on a library, because dashboards depend on etcd's names, which do not follow OpenMetrics (gauges that end
//! in `_total`, counters that do not).

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use xebec_metrics::text;
use xebec_store_log::DurationCounts;

/// The content type of the format.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub fn inc(&self) {
        self.inc_by(1);
    }

    pub fn inc_by(&self, by: u64) {
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A gauge.
#[derive(Debug, Default, Clone)]
pub(crate) struct Gauge(Arc<AtomicI64>);

impl Gauge {
    pub fn inc(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub fn dec(&self) {
        self.dec_by(1);
    }

    pub fn dec_by(&self, by: i64) {
        self.0.fetch_sub(by, Ordering::Relaxed);
    }

    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Increments the gauge until the guard is dropped.
    pub fn hold(&self) -> HeldGauge {
        self.inc();
        HeldGauge(self.clone())
    }
}

/// Guard that decrements a gauge on drop.
pub(crate) struct HeldGauge(Gauge);

impl Drop for HeldGauge {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Upper bounds of the buckets for gRPC calls, in seconds (Prometheus' default, as grpc-ecosystem's).
const CALL_SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A histogram of RPC durations.
#[derive(Debug, Default)]
pub(crate) struct CallDurations {
    buckets: [AtomicU64; CALL_SECONDS.len()],
    count: AtomicU64,
    micros: AtomicU64,
}

impl CallDurations {
    pub fn observe(&self, took: Duration) {
        let seconds = took.as_secs_f64();
        if let Some(bucket) = CALL_SECONDS.iter().position(|bound| seconds <= *bound) {
            self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// Scale of a duration [`Histogram`], which counts nanoseconds and exposes seconds.
pub(crate) const NANOS_PER_SECOND: f64 = 1e9;

/// A histogram with doubling bounds, like nearly all of etcd's. The lowest bound is `FIRST`, in the unit of the values.
#[derive(Debug)]
pub(crate) struct Histogram<const FIRST: u64, const BOUNDS: usize> {
    buckets: [Counter; BOUNDS],
    /// Values above the last bound.
    beyond: Counter,
    sum: Counter,
}

impl<const FIRST: u64, const BOUNDS: usize> Default for Histogram<FIRST, BOUNDS> {
    fn default() -> Self {
        let buckets = std::array::from_fn(|_| Counter::default());
        Self { buckets, beyond: Counter::default(), sum: Counter::default() }
    }
}

impl<const FIRST: u64, const BOUNDS: usize> Histogram<FIRST, BOUNDS> {
    pub fn observe(&self, value: u64) {
        // How often the first bound doubles until it holds the value.
        let doublings = u64::BITS - (value.saturating_sub(1) / FIRST).leading_zeros();
        self.buckets.get(doublings as usize).unwrap_or(&self.beyond).inc();
        self.sum.inc_by(value);
    }

    /// Counts a duration, in nanoseconds.
    pub fn observe_time(&self, took: Duration) {
        self.observe(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }

    pub fn is_empty(&self) -> bool {
        self.buckets.iter().chain([&self.beyond]).all(|bucket| bucket.get() == 0)
    }
}

/// The output being built.
#[derive(Debug, Default)]
pub(crate) struct Exposition(String);

type Labels<'a> = &'a [(&'a str, &'a str)];

impl Exposition {
    pub fn into_text(self) -> String {
        self.0
    }

    /// Starts a metric family.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.0 += &text::header(name, kind, help);
    }

    /// Writes one sample of the current family.
    pub fn sample(&mut self, name: &str, labels: Labels<'_>, value: impl Display) {
        self.0 += &text::sample(name, labels, value);
    }

    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "counter", help);
        self.sample(name, &[], value);
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, &[], value);
    }

    /// Writes a histogram's samples: buckets as (bound, non-cumulative count), then the sum and the count.
    pub fn buckets(
        &mut self,
        name: &str,
        labels: Labels<'_>,
        buckets: impl Iterator<Item = (f64, u64)>,
        count: u64,
        sum_seconds: f64,
    ) {
        let bucket_name = format!("{name}_bucket");
        let mut below = 0;
        let bucket = |this: &mut Self, bound: &str, value: u64| {
            let with_bound: Vec<(&str, &str)> = labels.iter().copied().chain([("le", bound)]).collect();
            this.sample(&bucket_name, &with_bound, value);
        };

        for (bound, here) in buckets {
            below += here;
            bucket(self, &bound.to_string(), below);
        }
        bucket(self, "+Inf", count);

        self.sample(&format!("{name}_sum"), labels, sum_seconds);
        self.sample(&format!("{name}_count"), labels, count);
    }

    pub fn duration_counts(&mut self, name: &str, labels: Labels<'_>, counts: &DurationCounts) {
        self.buckets(name, labels, counts.buckets.iter().copied(), counts.count, counts.sum_seconds);
    }

    /// Writes a histogram, dividing its values by `per_unit`.
    pub fn histogram<const FIRST: u64, const BOUNDS: usize>(
        &mut self,
        name: &str,
        labels: Labels<'_>,
        histogram: &Histogram<FIRST, BOUNDS>,
        per_unit: f64,
    ) {
        // Read the buckets once, so that none exceeds the total count.
        let counts = histogram.buckets.each_ref().map(Counter::get);
        let count = counts.iter().sum::<u64>() + histogram.beyond.get();
        let bounds = (0..BOUNDS).map(|doublings| (FIRST << doublings) as f64 / per_unit);
        self.buckets(name, labels, bounds.zip(counts), count, histogram.sum.get() as f64 / per_unit);
    }

    pub fn call_durations(&mut self, name: &str, labels: Labels<'_>, durations: &CallDurations) {
        let buckets = durations.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed));
        let sum_seconds = durations.micros.load(Ordering::Relaxed) as f64 / 1e6;
        let count = durations.count.load(Ordering::Relaxed);
        self.buckets(name, labels, CALL_SECONDS.into_iter().zip(buckets), count, sum_seconds);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_prometheus() {
        let mut exposition = Exposition::default();
        exposition.counter("hits_total", "Hits", 3);
        exposition.family("seconds", "histogram", "Time");
        let durations = CallDurations::default();
        durations.observe(Duration::from_millis(20));
        durations.observe(Duration::from_secs(20));
        exposition.call_durations("seconds", &[("path", "a\"b")], &durations);
        let text = exposition.into_text();
        for line in [
            "# HELP hits_total Hits\n# TYPE hits_total counter\nhits_total 3\n",
            "seconds_bucket{path=\"a\\\"b\",le=\"0.01\"} 0\n",
            "seconds_bucket{path=\"a\\\"b\",le=\"10\"} 1\n",
            "seconds_bucket{path=\"a\\\"b\",le=\"+Inf\"} 2\n",
            "seconds_sum{path=\"a\\\"b\"} 20.02\n",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn a_value_counts_in_the_first_bucket_that_holds_it_and_in_those_above() {
        let histogram = Histogram::<10, 3>::default();
        assert!(histogram.is_empty());
        [0, 10, 11, 20, 21, 40, 41].into_iter().for_each(|value| histogram.observe(value));
        assert!(!histogram.is_empty());
        let mut exposition = Exposition::default();
        exposition.histogram("size", &[], &histogram, 100.0);
        let expected = "size_bucket{le=\"0.1\"} 2\nsize_bucket{le=\"0.2\"} 4\nsize_bucket{le=\"0.4\"} 6\n\
                        size_bucket{le=\"+Inf\"} 7\nsize_sum 1.43\nsize_count 7\n";
        assert_eq!(exposition.into_text(), expected);
    }
}
