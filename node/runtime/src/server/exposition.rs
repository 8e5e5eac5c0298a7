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
    /// Each family's header and samples.
    families: BTreeMap<String, String>,
    /// What follows each value: nothing, or a space and the milliseconds since the epoch.
    timestamp: String,
    /// Further metrics, in the text format.
    appended: String,
}

impl Exposition {
    /// An exposition whose samples all carry this time.
    pub(super) fn at(time: jiff::Timestamp) -> Self {
        Self { timestamp: format!(" {}", time.as_millisecond()), ..Self::default() }
    }

    /// Adds a sample: a counter if its name ends in `_total`, else a gauge. Labels keep their order.
    pub(super) fn add(&mut self, name: &str, labels: &Labels<'_>, value: f64) {
        self.add_rendered(name, &text::label_set(labels), value);
    }

    /// As [`Self::add`], with labels that [`text::label_set`] has rendered once for many samples.
    pub(super) fn add_rendered(&mut self, name: &str, labels: &str, value: f64) {
        self.add_of_kind(name, if name.ends_with("_total") { "counter" } else { "gauge" }, labels, value);
    }

    /// Adds the counters whose names begin with `prefix`.
    pub(super) fn add_counters(&mut self, counters: &Counters, prefix: &str) {
        for (name, labels, count) in counters.series(prefix) {
            self.add_of_kind(name, "counter", &labels, count as f64);
        }
    }

    fn add_of_kind(&mut self, name: &str, kind: &str, labels: &str, value: f64) {
        let family = match self.families.get_mut(name) {
            Some(family) => family,
            None => self.families.entry(name.to_owned()).or_insert(text::header(name, kind, "")),
        };
        family.extend([name, labels, " ", &value.to_string(), &self.timestamp, "\n"]);
    }

    pub(super) fn append(&mut self, text: String) {
        self.appended += &text;
    }

    pub(super) fn text(&self) -> String {
        let parts: Vec<&str> = self.families.values().chain([&self.appended]).map(String::as_str).collect();
        parts.concat()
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
