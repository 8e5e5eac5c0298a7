//! The `process_*` metrics, as Prometheus client libraries report them, and the allocator's.

use std::fs;

/// Clock ticks of `/proc` in a second: fixed in Linux' interface.
const TICKS_PER_SECOND: f64 = 100.0;
/// Bytes in a page of `/proc/self/stat`.
const PAGE_BYTES: f64 = 4096.0;
/// Places of fields in `/proc/self/stat` behind the command, counted from 0 (proc(5), fields 14, 15, 22, 23, 24).
const USER_TICKS: usize = 11;
const SYSTEM_TICKS: usize = 12;
const START_TICKS: usize = 19;
const VIRTUAL_BYTES: usize = 20;
const RESIDENT_PAGES: usize = 21;

/// The name, help text and value of each metric that is available. A name that ends in `_total` is a counter's.
pub fn samples() -> Vec<(&'static str, &'static str, f64)> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let stat = read("/proc/self/stat");
    let limits = read("/proc/self/limits");
    let fields: Vec<&str> =
        stat.rsplit_once(')').map(|(_, rest)| rest.split_whitespace().collect()).unwrap_or_default();
    let field = |place: usize| fields.get(place)?.parse::<f64>().ok();
    let limit = |name: &str| {
        let limit = limits.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next())?;
        if limit == "unlimited" { Some(u64::MAX as f64) } else { limit.parse().ok() }
    };

    let cpu = field(USER_TICKS).zip(field(SYSTEM_TICKS)).map(|(user, system)| (user + system) / TICKS_PER_SECOND);
    let booted = read("/proc/stat").lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse::<f64>().ok());
    let started = booted.zip(field(START_TICKS)).map(|(booted, ticks)| booted + ticks / TICKS_PER_SECOND);
    let open = fs::read_dir("/proc/self/fd").ok().map(|open| open.count() as f64);

    let all = [
        ("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.", cpu),
        ("process_virtual_memory_bytes", "Virtual memory size in bytes.", field(VIRTUAL_BYTES)),
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            field(RESIDENT_PAGES).map(|pages| pages * PAGE_BYTES),
        ),
        ("process_start_time_seconds", "Start time of the process since unix epoch in seconds.", started),
        ("process_open_fds", "Number of open file descriptors.", open),
        (
            "process_virtual_memory_max_bytes",
            "Maximum amount of virtual memory available in bytes.",
            limit("Max address space"),
        ),
        ("process_max_fds", "Maximum number of open file descriptors.", limit("Max open files")),
    ];
    let available = all.into_iter().filter_map(|(name, help, value)| Some((name, help, value?)));
    available.chain(crate::allocator::samples()).collect()
}

pub(crate) fn encode() -> String {
    let lines = |(name, help, value): (&str, &str, f64)| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        crate::text::header(name, kind, help) + &crate::text::sample(name, &[], value)
    };
    samples().into_iter().map(lines).collect()
}
