//! Panic isolation: a panic fails the work on one object, and the component goes on with the others.
//!
//! State that the work shares with other objects may be half updated afterwards. The caller rebuilds it, or changes it only
//! in steps that cannot panic.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use futures::FutureExt as _;
use xebec_metrics::Counter;

/// A message may quote an object, and goes into an Event.
const MESSAGE_CHARS_MAX: usize = 256;

static PANICS: Counter = Counter::new("xebec_panics_total", "Panics that were caught, and failed one object");

/// A panic that was caught.
#[derive(Clone, Debug, thiserror::Error)]
#[error("internal error (panic): {message}")]
pub struct Panic {
    message: String,
}

impl Panic {
    /// The reason of the Event on the object.
    pub const REASON: &'static str = "InternalError";

    fn record(component: &str, payload: &(dyn Any + Send)) -> Self {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
        let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();

        tracing::error!(component, panic = message, "recovered from a panic");
        PANICS.inc(&[("component", component)]);
        Self { message }
    }
}

/// Runs `work`.
///
/// # Errors
/// It panicked; that has been logged and counted.
pub async fn catch<T>(component: &'static str, work: impl Future<Output = T>) -> Result<T, Panic> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(|payload| Panic::record(component, &*payload))
}

/// Like [`catch`], for a function.
///
/// # Errors
/// It panicked; that has been logged and counted.
pub fn catch_sync<T>(component: &'static str, work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| Panic::record(component, &*payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_becomes_a_counted_error_with_a_bounded_message() {
        assert_eq!(catch("counted", async { 7 }).await.unwrap(), 7);

        let literal = catch("counted", async { panic!("no such ordinal") }).await.unwrap_err();
        assert_eq!(literal.to_string(), "internal error (panic): no such ordinal");
        let long = catch_sync("counted", || panic!("{}", "é".repeat(1000))).unwrap_err();
        assert_eq!(long.message.chars().count(), MESSAGE_CHARS_MAX);

        assert!(xebec_metrics::encode(&["xebec_panics"]).contains("xebec_panics_total{component=\"counted\"} 2"));
    }
}
