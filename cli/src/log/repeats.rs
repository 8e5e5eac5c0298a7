//! A limit on how often one statement writes a warning or an error.

use std::{
    collections::HashMap,
    fmt,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use tracing::{Event, Level, Subscriber, callsite::Identifier};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

/// Lines that a statement may write at once.
const BURST_LINES: u32 = 30;
/// Time in which it earns another one.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// One statement's allowance (the generic cell rate algorithm).
struct Allowance {
    /// When it is whole again.
    full_at: Instant,
    suppressed: u64,
}

impl Allowance {
    /// `None` if the line is suppressed; otherwise the number of lines that were since the last one.
    fn take(&mut self, now: Instant) -> Option<u64> {
        let full_at = self.full_at.max(now) + LINE_INTERVAL;
        if full_at - now > LINE_INTERVAL * BURST_LINES {
            self.suppressed += 1;
            return None;
        }
        self.full_at = full_at;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// A format that leaves out repeats, and gives their number in the next line as `suppressed`.
pub(super) struct Limited<F> {
    format: F,
    allowances: Mutex<HashMap<Identifier, Allowance>>,
}

impl<F> Limited<F> {
    pub(super) fn new(format: F) -> Self {
        Self { format, allowances: Mutex::default() }
    }

    fn take(&self, event: &Event<'_>) -> Option<u64> {
        if *event.metadata().level() > Level::WARN {
            return Some(0);
        }

        let now = Instant::now();
        let mut allowances = self.allowances.lock().unwrap_or_else(PoisonError::into_inner);
        allowances.entry(event.metadata().callsite()).or_insert(Allowance { full_at: now, suppressed: 0 }).take(now)
    }
}

impl<S, N, F> FormatEvent<S, N> for Limited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let suppressed = match self.take(event) {
            None => return Ok(()),
            Some(0) => return self.format.format_event(context, out, event),
            Some(suppressed) => suppressed,
        };
        let mut line = String::new();
        self.format.format_event(context, Writer::new(&mut line), event)?;
        match line.strip_suffix("}\n").filter(|line| line.starts_with('{')) {
            Some(object) => writeln!(out, "{object},\"suppressed\":{suppressed}}}"),
            None => writeln!(out, "{} suppressed={suppressed}", line.trim_end()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_writes_its_burst_and_then_a_line_for_each_interval() {
        let start = Instant::now();
        let mut allowance = Allowance { full_at: start, suppressed: 0 };
        let written: Vec<u64> =
            (0..20_000).filter_map(|n| allowance.take(start + Duration::from_millis(30) * n)).collect();
        assert_eq!(written.len(), 30 + 59);
        assert_eq!(written.iter().sum::<u64>() + allowance.suppressed + written.len() as u64, 20_000);
    }
}
