//! Whether memory or disk use has stopped growing.
//!
//! The first third of the samples is left out: history, Events and bounded caches fill then. Afterwards use rises and falls
//! with compactions and log segments, so the peaks of the other two thirds are compared.

/// One sample a minute. A third must outlast the 7.5 minutes for which the store keeps history.
pub const SAMPLES_MIN: usize = 24;
/// Growth that a process is allowed: one of RocksDB's memtables, or the event windows of two watch caches.
pub const MEMORY_SLACK_MIB: f64 = 8.0;
/// Growth that a data directory is allowed: one segment of the Raft log.
pub const DISK_SLACK_MIB: f64 = 32.0;
/// Further growth, as a part of the earlier peak.
const TOLERANCE: f64 = 0.05;

#[derive(Debug, PartialEq)]
pub enum Trend {
    TooShort,
    Level,
    Growing { from_mib: f64, to_mib: f64 },
}

pub fn trend(samples_mib: &[f64], slack_mib: f64) -> Trend {
    if samples_mib.len() < SAMPLES_MIN {
        return Trend::TooShort;
    }

    let third = samples_mib.len() / 3;
    let (middle, last) = samples_mib[samples_mib.len() - 2 * third..].split_at(third);
    let peak = |samples: &[f64]| samples.iter().copied().fold(0.0, f64::max);
    let from_mib = peak(middle);
    let to_mib = peak(last);

    if to_mib <= from_mib * (1.0 + TOLERANCE) + slack_mib { Trend::Level } else { Trend::Growing { from_mib, to_mib } }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend_of(minutes: u32, mib: impl Fn(u32) -> u32) -> Trend {
        let samples: Vec<f64> = (0..minutes).map(mib).map(f64::from).collect();
        trend(&samples, MEMORY_SLACK_MIB)
    }

    #[test]
    fn a_cache_that_fills_and_periodic_compactions_are_level() {
        assert_eq!(trend_of(30, |minute| 50 + 10 * minute.min(15)), Trend::Level);
        assert_eq!(trend_of(30, |minute| 50 + 10 * (minute % 7)), Trend::Level);
    }

    #[test]
    fn a_leak_is_found_among_compactions_and_after_an_early_peak() {
        let leak = |minute: u32| if minute == 1 { 900 } else { 50 + 2 * minute + 10 * (minute % 5) };
        assert_eq!(trend_of(30, leak), Trend::Growing { from_mib: 128.0, to_mib: 148.0 });
    }

    #[test]
    fn a_short_run_shows_nothing() {
        assert_eq!(trend_of(23, |_| 50), Trend::TooShort);
    }
}
