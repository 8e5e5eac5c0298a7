//! The machine that clusters, tests and benchmarks run on: its commands, what must be installed, ports nobody uses.
//!
//! Small on purpose: `cargo xtask` stands on it, and is compiled before anything else.

mod ports;
pub mod preflight;
mod processors;
pub mod shell;
pub mod skip;

use std::{env, fs, thread};

pub use ports::free_ports;
pub use processors::ProcessorTime;

/// Names the command that people type for `xebec cluster`, if it is another one: what hints begin with.
pub const ENTRANCE_VARIABLE: &str = "XEBEC_CLUSTER_COMMAND";

/// What people type before `up`, `down` and the like.
pub fn entrance() -> String {
    env::var(ENTRANCE_VARIABLE).unwrap_or_else(|_| "xebec cluster".into())
}

/// Processors, memory and kernel: which machine a figure is from. What `/proc` does not tell is left out.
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
