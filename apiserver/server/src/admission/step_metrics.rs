//! The durations of admission's two steps and of their parts, under upstream's names and labels.
//!
//! Every write records them, so the labels are constants and nothing is allocated. The built-in plugins are one pure function
//! without a clock, and so one series.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::sync::LazyLock;
use std::time::Instant;
use xebec_api::Status;
use xebec_apiserver_core::admission::Operation;

/// In seconds.
const BUCKETS: [f64; 6] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5];

type Label = (&'static str, &'static str);
type Durations<const N: usize> = Family<[Label; N], Histogram, fn() -> Histogram>;

static STEPS: LazyLock<Durations<3>> = LazyLock::new(durations);
static PARTS: LazyLock<Durations<4>> = LazyLock::new(durations);

fn durations<const N: usize>() -> Durations<N> {
    Durations::new_with_constructor(|| Histogram::new(BUCKETS))
}

/// Both families, in the text format.
pub fn encode_step_metrics() -> String {
    let mut registry = Registry::with_prefix("apiserver_admission");
    registry.register("step_admission_duration_seconds", "Durations of the mutating or validating step", STEPS.clone());
    registry.register("controller_admission_duration_seconds", "Durations of a part of a step", PARTS.clone());
    xebec_metrics::encode_registry(&registry)
}

/// Times one step, until it is dropped.
pub(super) struct StepTimer {
    /// `admit` or `validate`.
    step: &'static str,
    operation: Operation,
    started: Instant,
    part_started: Instant,
    is_rejected: bool,
}

impl StepTimer {
    pub(super) fn start(step: &'static str, operation: Operation) -> Self {
        let started = Instant::now();
        Self { step, operation, started, part_started: started, is_rejected: false }
    }

    /// Records the part that has just ended, and passes its result on.
    pub(super) fn end_part(&mut self, name: &'static str, result: Result<(), Status>) -> Result<(), Status> {
        let began = std::mem::replace(&mut self.part_started, Instant::now());
        self.is_rejected = result.is_err();

        let [operation, rejected, step] = self.labels();
        let seconds = (self.part_started - began).as_secs_f64();
        PARTS.get_or_create(&[("name", name), operation, rejected, step]).observe(seconds);
        result
    }

    fn labels(&self) -> [Label; 3] {
        let rejected = if self.is_rejected { "true" } else { "false" };
        [("operation", self.operation.as_str()), ("rejected", rejected), ("type", self.step)]
    }
}

impl Drop for StepTimer {
    fn drop(&mut self) {
        STEPS.get_or_create(&self.labels()).observe(self.started.elapsed().as_secs_f64());
    }
}
