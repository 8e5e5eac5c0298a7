//! `/metrics/slis` (KEP-3466). Each probe is one check here, under its own name.

use http::StatusCode;
use std::sync::atomic::{AtomicU64, Ordering};
use xebec_metrics::text::{header, sample};

use super::Health;

const PROBES: [&str; 3] = ["healthz", "livez", "readyz"];
const GAUGE: &str = "kubernetes_healthcheck";
const COUNTER: &str = "kubernetes_healthchecks_total";

/// The failures and the successes of each probe. Not a static, since a master's control loops share a process.
#[derive(Default)]
pub(super) struct ProbeCounts([[AtomicU64; 2]; PROBES.len()]);

impl ProbeCounts {
    pub(super) fn record(&self, path: &str, code: StatusCode) {
        if let Some(probe) = PROBES.iter().position(|probe| path.strip_prefix('/') == Some(probe)) {
            self.0[probe][usize::from(code.is_success())].fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn encode(&self, health: &dyn Health) -> String {
        let mut gauges = header(GAUGE, "gauge", "1 while the probe succeeds.");
        let mut counters = header(COUNTER, "counter", "Requests to the probe.");

        for (probe, counts) in PROBES.into_iter().zip(&self.0) {
            let (code, _) = health.check(&format!("/{probe}"), false);
            gauges += &sample(GAUGE, &[("name", probe), ("type", probe)], u8::from(code.is_success()));

            for (status, count) in ["error", "success"].into_iter().zip(counts) {
                let labels = [("name", probe), ("status", status), ("type", probe)];
                counters += &sample(COUNTER, &labels, count.load(Ordering::Relaxed));
            }
        }
        gauges + &counters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Unready;

    impl Health for Unready {
        fn unready(&self) -> Option<String> {
            Some("not synced".to_owned())
        }
    }

    #[test]
    fn an_unready_component_is_live_and_its_failed_probes_are_counted() {
        let counts = ProbeCounts::default();
        counts.record("/readyz", StatusCode::SERVICE_UNAVAILABLE);

        let text = counts.encode(&Unready);

        for line in [
            r#"kubernetes_healthcheck{name="livez",type="livez"} 1"#,
            r#"kubernetes_healthcheck{name="readyz",type="readyz"} 0"#,
            r#"kubernetes_healthchecks_total{name="readyz",status="error",type="readyz"} 1"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{text}");
        }
    }
}
