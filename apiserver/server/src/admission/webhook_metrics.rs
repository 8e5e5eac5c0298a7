//! What /metrics shows of admission webhooks, under upstream's names and labels. Only these show a webhook that fails open.

use std::time::Duration;
use xebec_apiserver_core::admission::Operation;
use xebec_apiserver_core::admission::webhook::{Verdict, Webhook};
use xebec_metrics::{Counter, Histogram};

/// Upstream's bound on the values of a label with a status code, which a webhook chooses freely.
const CODE_MAX: u16 = 600;

static DURATION: Histogram = Histogram::new(
    "apiserver_admission_webhook_admission_duration_seconds",
    "Durations of calls to admission webhooks",
    &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0],
);
static REQUESTS: Counter = Counter::new("apiserver_admission_webhook_request_total", "Calls to admission webhooks");
static REJECTIONS: Counter =
    Counter::new("apiserver_admission_webhook_rejection_count", "Requests that a webhook denied, or failed closed on");
static FAIL_OPENS: Counter =
    Counter::new("apiserver_admission_webhook_fail_open_count", "Requests that passed because a webhook failed open");

/// Records one call.
pub(super) fn observe(webhook: &Webhook, operation: Operation, outcome: &Result<Verdict, String>, duration: Duration) {
    let name = ("name", &*webhook.name);
    let phase = ("type", if webhook.is_mutating { "admit" } else { "validating" });
    let (code, error_type) = match outcome {
        Ok(Verdict::Allowed(_)) => (200, None),
        Ok(Verdict::Denied(status)) => (status.code.min(CODE_MAX), Some("no_error")),
        Err(_) => (500, (!webhook.fails_open).then_some("calling_webhook_error")),
    };
    let code = code.to_string();

    let operation = ("operation", operation.as_str());
    let rejected = ("rejected", if error_type.is_some() { "true" } else { "false" });
    DURATION.observe(&[name, operation, rejected, phase], duration.as_secs_f64());

    REQUESTS.inc(&[("code", &code), name, operation, rejected, phase]);
    if let Some(error_type) = error_type {
        REJECTIONS.inc(&[("error_type", error_type), name, operation, ("rejection_code", &code), phase]);
    } else if outcome.is_err() {
        FAIL_OPENS.inc(&[name, phase]);
    }
}
