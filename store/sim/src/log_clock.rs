//! Stamps the members' log lines with the simulated time.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

/// A process runs one seed, and its log subscriber is global too.
static MILLIS: AtomicU64 = AtomicU64::new(0);

#[derive(Debug)]
pub struct LogClock;

impl LogClock {
    pub(crate) fn set(millis: u64) {
        MILLIS.store(millis, Ordering::Relaxed);
    }
}

impl FormatTime for LogClock {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:>9}.000 ms", MILLIS.load(Ordering::Relaxed))
    }
}
