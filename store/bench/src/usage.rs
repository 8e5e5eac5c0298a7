//! What processes cost, read from `/proc`.

use std::fs;

use anyhow::{Context as _, Result};

/// Clock ticks a second in `/proc/pid/stat`; fixed on Linux for user space.
const TICKS_PER_SECOND: f64 = 100.0;

/// What some processes have used so far, together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Processor time, user and system.
    pub cpu_seconds: f64,
    /// Bytes handed to the disk.
    pub written_bytes: u64,
    /// Resident memory of the largest of them.
    pub resident_bytes: u64,
}

/// Adds up what these processes have used.
///
/// # Errors
/// One of them is gone.
pub fn of(pids: &[u32]) -> Result<Usage> {
    let mut sum = Usage::default();
    for pid in pids {
        sum.cpu_seconds += cpu_seconds(*pid)?;
        sum.written_bytes += field(&format!("/proc/{pid}/io"), "write_bytes:")?;
        sum.resident_bytes = sum.resident_bytes.max(field(&format!("/proc/{pid}/status"), "VmRSS:")? * 1024);
    }
    Ok(sum)
}

impl Usage {
    /// What was used since `before`; memory is not a difference.
    pub fn since(self, before: Usage) -> Usage {
        Usage {
            cpu_seconds: self.cpu_seconds - before.cpu_seconds,
            written_bytes: self.written_bytes - before.written_bytes,
            resident_bytes: self.resident_bytes,
        }
    }
}

/// The time of all the machine's processors since it started, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessorTime {
    all: u64,
    /// What a virtual machine had work for while its host ran other guests: `steal` in proc_stat(5).
    stolen: u64,
}

impl ProcessorTime {
    /// As it is now.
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

    /// How much of the time since `before` was stolen, in per cent.
    pub fn stolen_percent_since(self, before: Self) -> f64 {
        100.0 * self.stolen.saturating_sub(before.stolen) as f64 / self.all.saturating_sub(before.all).max(1) as f64
    }
}

fn field(path: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(path).with_context(|| path.to_owned())?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)).with_context(|| format!("{path}: no {name}"))?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields: Vec<_> = stat.rsplit_once(')').context("no command name")?.1.split_whitespace().collect();
    let ticks = |index: usize| fields.get(index).and_then(|field| field.parse::<f64>().ok()).context("short stat");
    Ok((ticks(11)? + ticks(12)?) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_time_is_a_part_of_all_time_in_which_guests_count_once() {
        let before = ProcessorTime::parse("cpu  10 0 10 70 5 0 0 5 7 0\ncpu0 1 1 1 1 1 1 1 1 1 1").unwrap();
        let after = ProcessorTime::parse("cpu  60 0 30 150 5 0 0 55 50 0").unwrap();
        assert_eq!(after.stolen_percent_since(before), 25.0);
        assert_eq!(ProcessorTime::parse("cpu  10 0 10 70"), None);
    }
}
