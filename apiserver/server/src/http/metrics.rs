//! What /metrics shows, under upstream's names and labels.

use foldhash::HashMap;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use std::borrow::Cow;
use std::time::Duration;

/// In seconds. The SLO rules of kube-prometheus select the buckets 1, 5 and 30.
const DURATION_BUCKETS: [f64; 15] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0];

/// What a request was for.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct RequestLabels {
    pub component: &'static str,
    pub group: String,
    pub resource: String,
    /// `cluster`, `namespace` or `resource`.
    pub scope: &'static str,
    pub subresource: Cow<'static, str>,
    /// The method; or `LIST`, `WATCH`, `APPLY` or `CONNECT`.
    pub verb: &'static str,
    pub version: String,
}

/// How a request ended.
pub struct Outcome {
    pub code: u16,
    pub is_dry_run: bool,
    /// `None` for a long-running request.
    pub duration: Option<Duration>,
    /// The part of the duration that the SLI leaves out: in queues and webhooks.
    pub waited: Duration,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ResponseLabels {
    code: u16,
    dry_run: &'static str,
    #[prometheus(flatten)]
    request: RequestLabels,
}

struct Series {
    requests: Counter,
    /// The whole durations, and those of the SLI.
    durations: Option<(Histogram, Histogram)>,
}

type Durations = Family<RequestLabels, Histogram, fn() -> Histogram>;
type Gauges<const N: usize> = Family<[(&'static str, String); N], Gauge>;

/// Counters of an API server.
pub struct Metrics {
    registry: Registry,
    requests: Family<ResponseLabels, Counter>,
    terminations: Family<ResponseLabels, Counter>,
    /// The series of each label set of `requests`. A family cannot list them, and is slower to search.
    series: Mutex<HashMap<ResponseLabels, Series>>,
    durations: Durations,
    sli_durations: Durations,
    build: Gauges<3>,
    objects: Gauges<2>,
    executing: Gauges<1>,
    queued: Gauges<1>,
    nominal_seats: Gauges<1>,
    /// Watches being served.
    pub watches: Gauge,
}

fn register<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

impl Metrics {
    /// Registers all metrics.
    pub fn new() -> Self {
        let mut registry = Registry::default();
        let build =
            register(&mut registry, "kubernetes_build_info", "The version that is served", Gauges::<3>::default());

        let durations = || Durations::new_with_constructor(|| Histogram::new(DURATION_BUCKETS));
        let own = registry.sub_registry_with_prefix("apiserver");
        Self {
            build,
            requests: register(own, "request", "Requests", Family::default()),
            terminations: register(
                own,
                "request_terminations",
                "Requests that were shed or timed out",
                Family::default(),
            ),
            durations: register(
                own,
                "request_duration_seconds",
                "Durations of requests but long-running ones",
                durations(),
            ),
            sli_durations: register(
                own,
                "request_sli_duration_seconds",
                "The same without queues and webhooks",
                durations(),
            ),
            objects: register(own, "storage_objects", "Objects in each running watch cache", Family::default()),
            executing: register(
                own,
                "flowcontrol_current_executing_requests",
                "Requests that hold a seat",
                Family::default(),
            ),
            queued: register(
                own,
                "flowcontrol_current_inqueue_requests",
                "Requests that wait for a seat",
                Family::default(),
            ),
            nominal_seats: register(
                own,
                "flowcontrol_nominal_limit_seats",
                "A priority level's share of the seats",
                Family::default(),
            ),
            watches: register(own, "longrunning_watches", "Watches being served", Gauge::default()),
            series: Mutex::default(),
            registry,
        }
    }

    /// Sets the requests executing and waiting, and the seats, by priority level.
    pub fn set_flow_control(&self, usage: Vec<(String, usize, usize)>, nominal_seats: Vec<(String, usize)>) {
        self.nominal_seats.clear();
        for (priority_level, seats) in nominal_seats {
            self.nominal_seats.get_or_create(&[("priority_level", priority_level)]).set(count(seats));
        }

        self.executing.clear();
        self.queued.clear();
        for (priority_level, executing, queued) in usage {
            let labels = [("priority_level", priority_level)];
            self.executing.get_or_create(&labels).set(count(executing));
            self.queued.get_or_create(&labels).set(count(queued));
        }
    }

    /// Counts a request.
    pub fn observe(&self, request: RequestLabels, outcome: &Outcome) {
        let labels =
            ResponseLabels { code: outcome.code, dry_run: if outcome.is_dry_run { "All" } else { "" }, request };
        // An eviction's 429 is its disruption budget's.
        if matches!(outcome.code, 429 | 504) && labels.request.subresource != "eviction" {
            self.terminations.get_or_create(&labels).inc();
        }

        let mut all = self.series.lock();
        let series = match all.get_mut(&labels) {
            Some(series) => series,
            None => {
                let requests = self.requests.get_or_create(&labels).clone();
                all.entry(labels.clone()).or_insert(Series { requests, durations: None })
            }
        };
        series.requests.inc();

        if let Some(duration) = outcome.duration {
            let of = |family: &Durations| family.get_or_create(&labels.request).clone();
            let (whole, sli) = series.durations.get_or_insert_with(|| (of(&self.durations), of(&self.sli_durations)));
            whole.observe(duration.as_secs_f64());
            sli.observe(duration.saturating_sub(outcome.waited).as_secs_f64());
        }
    }

    /// Records the Kubernetes version that is served.
    pub fn set_release(&self, release: xebec_api::Release) {
        let labels =
            [("git_version", release.git_version()), ("major", "1".to_owned()), ("minor", release.minor().to_string())];
        self.build.clear();
        self.build.get_or_create(&labels).set(1);
    }

    /// Drops the series of the resources that are not served any more.
    pub fn retain_resources(&self, is_served: impl Fn(&RequestLabels) -> bool) {
        let is_gone = |labels: &ResponseLabels| !labels.request.resource.is_empty() && !is_served(&labels.request);
        for (labels, _) in self.series.lock().extract_if(|labels, _| is_gone(labels)) {
            self.requests.remove(&labels);
            self.terminations.remove(&labels);
            self.durations.remove(&labels.request);
            self.sli_durations.remove(&labels.request);
        }
    }

    /// The text format; `caches` are each cache's key prefix, resource and size.
    pub fn render(&self, caches: impl Iterator<Item = (String, String, usize)>) -> String {
        self.objects.clear();
        for (prefix, resource, size) in caches {
            self.objects.get_or_create(&[("prefix", prefix), ("resource", resource)]).set(count(size));
        }

        xebec_metrics::encode(&["aggregator_", "apiserver_", "xebec_"])
            + &xebec_metrics::encode_registry(&self.registry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_resource_leaves_no_series() {
        let metrics = Metrics::new();
        let outcome = Outcome { code: 429, is_dry_run: false, duration: Some(Duration::ZERO), waited: Duration::ZERO };
        for resource in ["widgets", "gadgets"] {
            metrics.observe(RequestLabels { resource: resource.to_owned(), ..RequestLabels::default() }, &outcome);
        }

        metrics.retain_resources(|labels| labels.resource == "gadgets");
        let text = metrics.render(std::iter::empty());
        assert!(text.contains("gadgets") && !text.contains("widgets"), "{text}");
    }
}
