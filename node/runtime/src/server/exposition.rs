//! The Prometheus text format, for values that are read when they are scraped.

use std::collections::BTreeMap;

use http::{Response, header};
use xebec_metrics::text;

use super::{Body, full};
use crate::metrics::Counters;

type Labels<'a> = [(&'a str, &'a str)];

/// Samples by metric name, in any order.
#[derive(Default)]
pub(crate) struct Exposition {
    families: BTreeMap<String, (&'static str, String)>,
    /// In milliseconds since the epoch.
    timestamp: Option<i64>,
    /// Further metrics, in the text format.
    appended: String,
}

impl Exposition {
    /// An exposition whose samples all carry this time.
    pub(super) fn at(time: jiff::Timestamp) -> Self {
        Self { timestamp: Some(time.as_millisecond()), ..Self::default() }
    }

    /// Adds a sample: a counter if its name ends in `_total`, else a gauge. Labels keep their order.
    pub(super) fn add(&mut self, name: &str, labels: &Labels<'_>, value: f64) {
        self.add_rendered(
            name,
            if name.ends_with("_total") { "counter" } else { "gauge" },
            &text::label_set(labels),
            value,
        );
    }

    /// Adds the counters whose names begin with `prefix`.
    pub(super) fn add_counters(&mut self, counters: &Counters, prefix: &str) {
        for (name, labels, count) in counters.series(prefix) {
            self.add_rendered(name, "counter", &labels, count as f64);
        }
    }

    fn add_rendered(&mut self, name: &str, kind: &'static str, labels: &str, value: f64) {
        let timestamp = self.timestamp.map(|millis| format!(" {millis}")).unwrap_or_default();
        self.families.entry(name.to_owned()).or_insert((kind, String::new())).1 +=
            &format!("{name}{labels} {value}{timestamp}\n");
    }

    pub(super) fn append(&mut self, text: String) {
        self.appended += &text;
    }

    pub(super) fn text(&self) -> String {
        let families = self.families.iter().map(|(name, (kind, samples))| text::header(name, kind, "") + samples);
        families.collect::<String>() + &self.appended
    }

    pub(super) fn response(&self) -> Response<Body> {
        let mut response = Response::new(full(self.text()));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain; version=0.0.4"));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_and_label_values_escaped() {
        let mut exposition = Exposition::default();
        let counters = Counters::default();
        ["a", "b", "a"].into_iter().for_each(|uid| counters.count("x_total", &[("pod_uid", uid)]));
        counters.forget_pod("b");
        exposition.add("y", &[("image", "\"\n")], 0.5);
        exposition.add_counters(&counters, "x");
        assert_eq!(
            exposition.text(),
            "# TYPE x_total counter\nx_total{pod_uid=\"a\"} 2\n# TYPE y gauge\ny{image=\"\\\"\\n\"} 0.5\n"
        );
    }
}
