//! Host utilities: commands, processes, files, mounts, cgroups, prerequisites, free ports, skipped tests.
//!
//! Kept small, because `cargo xtask` depends on it and is compiled before anything else.

#![forbid(unsafe_code)]

pub mod cgroups;
pub mod files;
pub mod kubectl;
pub mod memory;
pub mod mounts;
mod ports;
pub mod preflight;
pub mod process;
mod processors;
pub mod shell;
pub mod skip;
pub mod supervision;
pub mod text;
pub mod usage;
pub mod version;

use std::{env, fs, thread};

pub use ports::free_ports;
pub use processors::ProcessorTime;

/// Environment variable: the command to show in hints in place of `xebec cluster`.
pub const ENTRANCE_VARIABLE: &str = "XEBEC_CLUSTER_COMMAND";

/// The command that precedes `up`, `down` and the like in hints.
pub fn entrance() -> String {
    env::var(ENTRANCE_VARIABLE).unwrap_or_else(|_| "xebec cluster".into())
}

/// CPUs, memory and kernel, to print beside measurements. What `/proc` does not report is left out.
pub fn describe() -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let cpus = thread::available_parallelism().map_or(0, usize::from);
    let info = read("/proc/cpuinfo");
    let model = info.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or_default();
    let kib: u64 = read("/proc/meminfo").split_whitespace().nth(1).and_then(|word| word.parse().ok()).unwrap_or(0);
    let kernel = read("/proc/sys/kernel/osrelease");
    let model = model.trim_start_matches([' ', '\t', ':']);
    format!("{cpus} processors ({model}), {} GiB, Linux {}", kib >> 20, kernel.trim())
}
