//! Memory and CPU use of processes, from `/proc`.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};

use crate::process::children;

/// Clock ticks a second in `/proc/pid/stat`; fixed on Linux for user space.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resident memory of a process in MiB (`VmRSS`).
///
/// # Errors
/// The process is gone.
pub fn resident_mib(pid: i32) -> Result<f64> {
    status_mib(pid, "VmRSS:")
}

fn status_mib(pid: i32, field: &str) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).with_context(|| format!("no {field}"))?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024.0)
}

/// CPU time of a process, user plus system.
///
/// # Errors
/// The process is gone.
pub fn cpu_time(pid: i32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields: Vec<_> = stat.rsplit_once(')').context("no command name")?.1.split_whitespace().collect();
    let ticks = |index: usize| fields.get(index).and_then(|field| field.parse::<f64>().ok()).context("short stat");
    Ok(Duration::from_secs_f64((ticks(11)? + ticks(12)?) / TICKS_PER_SECOND))
}

/// Resident memory of a process and its children in MiB. They run one program, whose pages count once.
///
/// # Errors
/// A process is gone.
pub fn resident_mib_with_children(pid: i32) -> Result<f64> {
    let mut total = 0.0;
    let mut program: f64 = 0.0;
    for pid in children(pid).into_iter().chain([pid]) {
        let shared = status_mib(pid, "RssFile:")?;
        total += resident_mib(pid)? - shared;
        program = program.max(shared);
    }
    Ok(total + program)
}

/// CPU time of a process and its running children.
///
/// # Errors
/// A process is gone.
pub fn cpu_time_with_children(pid: i32) -> Result<Duration> {
    children(pid).into_iter().chain([pid]).map(cpu_time).sum()
}
