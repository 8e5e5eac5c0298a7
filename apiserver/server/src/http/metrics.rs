//! What /metrics shows, under upstream's names and labels.

use super::Reply;
use super::in_flight::{Executing, InFlight};
use foldhash::HashMap;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use std::borrow::Cow;
use std::time::Duration;
use xebec_metrics::text;

/// In seconds. The SLO rules of kube-prometheus select the buckets 1, 5 and 30.
const DURATION_BUCKETS: [f64; 15] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0];
/// Those of the SLI, and those that upstream promises for the whole duration.
const WHOLE_DURATION_BUCKETS: [f64; 28] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.25, 0.4, 0.5, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0,
    6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0,
];
/// In bytes.
const SIZE_BUCKETS: [f64; 7] = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];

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

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct DurationLabels {
    dry_run: &'static str,
    #[prometheus(flatten)]
    request: RequestLabels,
}

impl ResponseLabels {
    fn without_code(&self) -> DurationLabels {
        DurationLabels { dry_run: self.dry_run, request: self.request.clone() }
    }
}

/// A response that is being sent. It is recorded when its body is dropped.
struct Streaming {
    bytes: usize,
    sizes: Option<Histogram>,
    long_running: Option<Gauge>,
}

impl Streaming {
    fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}

impl Drop for Streaming {
    fn drop(&mut self) {
        if let Some(sizes) = &self.sizes {
            sizes.observe(self.bytes as f64);
        }
        if let Some(long_running) = &self.long_running {
            long_running.dec();
        }
    }
}

struct Series {
    requests: Counter,
    /// The whole durations, and those of the SLI.
    durations: Option<(Histogram, Histogram)>,
}

type Histograms<Labels = RequestLabels> = Family<Labels, Histogram, fn() -> Histogram>;
type Gauges<const N: usize> = Family<[(&'static str, String); N], Gauge>;

/// Counters of an API server.
pub struct Metrics {
    registry: Registry,
    requests: Family<ResponseLabels, Counter>,
    terminations: Family<ResponseLabels, Counter>,
    /// The series of each label set of `requests`. A family cannot list them, and is slower to search.
    series: Mutex<HashMap<ResponseLabels, Series>>,
    durations: Histograms<DurationLabels>,
    sli_durations: Histograms,
    response_sizes: Histograms,
    long_running: Family<RequestLabels, Gauge>,
    reads: InFlight,
    writes: InFlight,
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

        let whole = Histograms::<DurationLabels>::new_with_constructor(|| Histogram::new(WHOLE_DURATION_BUCKETS));
        let sli: Histograms = Histograms::new_with_constructor(|| Histogram::new(DURATION_BUCKETS));
        let sizes: Histograms = Histograms::new_with_constructor(|| Histogram::new(SIZE_BUCKETS));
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
            durations: register(own, "request_duration_seconds", "Durations of requests but long-running ones", whole),
            sli_durations: register(own, "request_sli_duration_seconds", "The same without queues and webhooks", sli),
            response_sizes: register(own, "response_sizes", "Bytes of the responses to reads", sizes),
            long_running: register(own, "longrunning_requests", "Responses that are streams", Family::default()),
            reads: InFlight::new(),
            writes: InFlight::new(),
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
            let (whole, sli) = series.durations.get_or_insert_with(|| {
                let whole = self.durations.get_or_create_owned(&labels.without_code());
                (whole, self.sli_durations.get_or_create_owned(&labels.request))
            });
            whole.observe(duration.as_secs_f64());
            if !outcome.is_dry_run {
                sli.observe(duration.saturating_sub(outcome.waited).as_secs_f64());
            }
        }
    }

    /// Counts a request as being executed, until the result is dropped.
    pub fn execute(&self, is_write: bool) -> Executing<'_> {
        if is_write { self.writes.enter() } else { self.reads.enter() }
    }

    /// Measures the response to a read, and counts a long-running one until its body ends.
    pub fn follow(&self, request: &RequestLabels, is_long_running: bool, reply: Reply) -> Reply {
        let is_read = matches!(request.verb, "GET" | "LIST");
        let sizes = is_read.then(|| self.response_sizes.get_or_create_owned(request));

        // Such a body stays as it is, and so keeps its Content-Length.
        if let Some(bytes) = reply.body().size_hint().exact() {
            if let Some(sizes) = sizes {
                sizes.observe(bytes as f64);
            }
            return reply;
        }

        let long_running = is_long_running.then(|| self.long_running.get_or_create_owned(request));
        if let Some(gauge) = &long_running {
            gauge.inc();
        }
        let mut streaming = Streaming { bytes: 0, sizes, long_running };
        reply.map(|body| {
            let counted = body.map_frame(move |frame| {
                streaming.add(frame.data_ref().map_or(0, bytes::Bytes::len));
                frame
            });
            counted.boxed_unsync()
        })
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
            self.durations.remove(&labels.without_code());
            self.response_sizes.remove(&labels.request);
            self.long_running.remove(&labels.request);
            self.sli_durations.remove(&labels.request);
        }
    }

    /// The text format; `caches` are each cache's key prefix, resource and size.
    pub fn render(&self, caches: impl Iterator<Item = (String, String, usize)>) -> String {
        self.objects.clear();
        for (prefix, resource, size) in caches {
            self.objects.get_or_create(&[("prefix", prefix), ("resource", resource)]).set(count(size));
        }

        let name = "apiserver_current_inflight_requests";
        let mut in_flight = text::header(name, "gauge", "The most requests that ran at once in the last second.");
        for (kind, requests) in [("mutating", &self.writes), ("readOnly", &self.reads)] {
            in_flight += &text::sample(name, &[("request_kind", kind)], requests.recent_peak());
        }

        xebec_metrics::encode(&["aggregator_", "apiserver_", "xebec_"])
            + &in_flight
            + &xebec_metrics::encode_registry(&self.registry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_is_counted_while_it_lasts_and_a_list_by_all_its_bytes() {
        let metrics = Metrics::new();
        let follow = |verb, is_long_running| {
            let chunks = futures::stream::iter(["abc", "de"].map(bytes::Bytes::from));
            let labels = RequestLabels { verb, ..RequestLabels::default() };
            metrics.follow(&labels, is_long_running, Reply::new(crate::http::stream_body(chunks)))
        };
        let value = |name: &str| {
            let text = metrics.render(std::iter::empty());
            text.lines().find(|line| line.starts_with(name)).unwrap().rsplit(' ').next().unwrap().to_owned()
        };

        let watch = follow("WATCH", true);
        assert_eq!(value("apiserver_longrunning_requests"), "1");
        drop(watch);
        assert_eq!(value("apiserver_longrunning_requests"), "0");

        follow("LIST", false).into_body().collect().await.unwrap();
        assert_eq!(value("apiserver_response_sizes_sum"), "5.0");
    }

    #[test]
    fn a_dry_run_does_not_count_in_the_sli() {
        let metrics = Metrics::new();
        for is_dry_run in [true, false] {
            let outcome = Outcome { code: 200, is_dry_run, duration: Some(Duration::ZERO), waited: Duration::ZERO };
            metrics.observe(RequestLabels::default(), &outcome);
        }

        let text = metrics.render(std::iter::empty());
        let count = text.lines().find(|line| line.starts_with("apiserver_request_sli_duration_seconds_count"));
        assert!(count.unwrap().ends_with(" 1"), "{text}");
    }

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
