//! CPU steal time of a virtual machine.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};

/// Milliseconds of a clock tick in `/proc/stat`; fixed on Linux for user space.
const TICK_MILLIS: u64 = 10;

/// CPU time of all CPUs since boot, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessorTime {
    all: u64,
    /// Time that the hypervisor gave to other guests: `steal` in proc_stat(5).
    stolen: u64,
}

impl ProcessorTime {
    /// Reads the current counters.
    ///
    /// # Errors
    /// `/proc/stat` cannot be read.
    pub fn now() -> Result<Self> {
        Self::parse(&fs::read_to_string("/proc/stat")?).context("/proc/stat has no sum of all processors")
    }

    fn parse(stat: &str) -> Option<Self> {
        // Stolen time is the eighth figure. Those after it are parts of the first two.
        let figures = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks: Vec<u64> = figures.map(|figure| figure.parse().ok()).collect::<Option<_>>()?;
        Some(Self { all: ticks.iter().sum(), stolen: *ticks.get(7)? })
    }

    /// Steal time since `before`, summed over all CPUs.
    pub fn stolen_since(self, before: Self) -> Duration {
        Duration::from_millis(self.stolen.saturating_sub(before.stolen) * TICK_MILLIS)
    }

    /// How much of the time since `before` was stolen, in per cent.
    pub fn stolen_percent_since(self, before: Self) -> f64 {
        100.0 * self.stolen.saturating_sub(before.stolen) as f64 / self.all.saturating_sub(before.all).max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_time_is_a_part_of_all_time_in_which_guests_count_once() {
        let before = ProcessorTime::parse("cpu  10 0 10 70 5 0 0 5 7 0\ncpu0 1 1 1 1 1 1 1 1 1 1").unwrap();
        let after = ProcessorTime::parse("cpu  60 0 30 150 5 0 0 55 50 0").unwrap();
        assert_eq!(after.stolen_percent_since(before), 25.0);
        assert_eq!(after.stolen_since(before), Duration::from_millis(500));
        assert_eq!(ProcessorTime::parse("cpu  10 0 10 70"), None);
    }
}
