//! The Prometheus text format, for values that are read when they are scraped.

use std::collections::BTreeMap;

use http::{Response, header};
use parking_lot::Mutex;
use xebec_metrics::text;

use super::{Body, full};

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

/// Counters of events, by name and rendered labels.
#[derive(Default)]
pub(crate) struct Counters(Mutex<BTreeMap<(&'static str, String), u64>>);

impl Counters {
    pub(crate) fn count(&self, name: &'static str, labels: &Labels<'_>) {
        *self.0.lock().entry((name, text::label_set(labels))).or_default() += 1;
    }

    /// Drops the series of a pod that is gone, which bounds their number.
    pub(crate) fn forget_pod(&self, uid: &str) {
        let label = format!("pod_uid=\"{uid}\"");
        self.0.lock().retain(|(_, labels), _| !labels.contains(&label));
    }

    /// Adds the counters whose names begin with `prefix`.
    pub(super) fn expose(&self, prefix: &str, exposition: &mut Exposition) {
        for ((name, labels), count) in self.0.lock().iter().filter(|((name, _), _)| name.starts_with(prefix)) {
            exposition.add_rendered(name, "counter", labels, *count as f64);
        }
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
        counters.expose("x", &mut exposition);
        assert_eq!(
            exposition.text(),
            "# TYPE x_total counter\nx_total{pod_uid=\"a\"} 2\n# TYPE y gauge\ny{image=\"\\\"\\n\"} 0.5\n"
        );
    }
}
