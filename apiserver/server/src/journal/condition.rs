//! How the journal is doing: its state for administrators, its part of the self-check, and its metrics. None touches the disk.

use super::Journal;
use super::disk::RecordError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use xebec_journal_core::documents::JournalState;
use xebec_journal_core::{Gap, GapCause};
use xebec_metrics::{Counter, Gauge};

/// The self-check names a failure that has lasted so long. A shorter one loses nothing.
const FAILING_MIN: Duration = Duration::from_secs(15);
/// Gaps in the self-check: the newest.
const CHECKED_GAPS_MAX: usize = 20;

static BYTES: Gauge = Gauge::new("xebec_journal_bytes", "Size of this server's journal");
static GAPS: Gauge = Gauge::new("xebec_journal_gaps", "Ranges of revisions that this server's journal lacks");
static OLDEST: Gauge = Gauge::new("xebec_journal_oldest_timestamp_seconds", "When this server's journal begins");
static LAG: Gauge = Gauge::new("xebec_journal_lag_revisions", "Revisions of the store that are not in the journal yet");
static FAILURES: Counter =
    Counter::new("xebec_journal_failures_total", "Failed attempts to record, to maintain or to fill the journal");

/// What must keep working.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Record,
    Maintain,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Self::Record => "record",
            Self::Maintain => "maintain",
        }
    }
}

/// What the recorder knows beside the journal's contents.
#[derive(Default)]
pub(super) struct Condition {
    pub server: String,
    pub retention: Duration,
    pub bytes: u64,
    pub bytes_max: u64,
    pub failures: BTreeMap<Operation, Failure>,
}

/// Since when an operation fails, and its last error.
pub(super) struct Failure {
    since: Instant,
    error: String,
    is_of_store: bool,
}

impl Condition {
    fn error(&self, counts: impl Fn(&Failure) -> bool) -> Option<String> {
        self.failures.values().find(|failure| counts(failure)).map(|failure| failure.error.clone())
    }
}

pub(super) fn count_failure(operation: &str) {
    FAILURES.inc(&[("operation", operation)]);
}

impl Journal {
    /// Takes note of an operation's result. Only the beginning and the end of a failure are logged.
    pub(super) fn note(&self, operation: Operation, error: Option<&RecordError>) {
        let mut condition = self.condition.lock();
        let since = condition.failures.remove(&operation).map(|failure| failure.since);
        if let Some(error) = error {
            let is_of_store = matches!(error, RecordError::Store(_));
            let failure = Failure { since: since.unwrap_or_else(Instant::now), error: error.to_string(), is_of_store };
            condition.failures.insert(operation, failure);
            count_failure(operation.name());
        }
        drop(condition);

        match (since, error) {
            (None, Some(error)) => tracing::warn!(operation = operation.name(), %error, "failed to write the journal"),
            (Some(_), None) => tracing::info!(operation = operation.name(), "the journal is written again"),
            _ => {}
        }
    }

    /// As far as it is recorded now.
    pub(super) fn state(&self) -> JournalState {
        let reader = self.published.borrow().clone();
        let condition = self.condition.lock();
        JournalState {
            server: condition.server.clone(),
            cluster_id: reader.as_ref().map(|reader| format!("{:016x}", reader.cluster_id())).unwrap_or_default(),
            coverage: reader.map(|reader| reader.coverage()).unwrap_or_default(),
            bytes: condition.bytes,
            bytes_max: condition.bytes_max,
            retention_seconds: condition.retention.as_secs(),
            error: condition.error(|_| true),
        }
    }

    /// The evidence for `xebec status`.
    pub fn self_check(&self) -> Value {
        let described = |gap: &Gap| {
            let is_damage = matches!(gap.cause, GapCause::Damaged { .. } | GapCause::Missing { .. });
            json!({"until": gap.until, "message": gap.to_string(), "damage": is_damage})
        };
        let gaps: Vec<_> = self.state().coverage.gaps.iter().rev().take(CHECKED_GAPS_MAX).map(described).collect();

        // A store that does not respond has its own finding, and this one's advice is about the journal's disk.
        let error =
            self.condition.lock().error(|failure| !failure.is_of_store && failure.since.elapsed() >= FAILING_MIN);
        json!({"error": error, "gaps": gaps})
    }

    /// Sets the gauges, for a scrape.
    pub fn update_metrics(&self) {
        let JournalState { coverage, bytes, .. } = self.state();
        BYTES.set(&[], bytes as f64);
        GAPS.set(&[], coverage.gaps.len() as f64);
        LAG.set(&[], (self.objects.store.seen() - coverage.last_revision()).max(0) as f64);
        if let Some(span) = coverage.span {
            OLDEST.set(&[], span.earliest.as_second() as f64);
        }
    }
}
