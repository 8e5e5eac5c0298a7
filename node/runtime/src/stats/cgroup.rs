//! What one cgroup uses and may use, on cgroup v2 or v1. What cannot be read is zero, and so is a limit that is not set.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use super::{host, stalls::Stalls};

/// cgroup v1 shows "no limit" as a number beyond this.
const LIMIT_BYTES_MAX: u64 = 1 << 62;
/// The unit of `cpuacct.stat`.
const TICK_MICROS: u64 = 10_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct CgroupStats {
    /// Since the epoch.
    pub(crate) created_seconds: i64,
    pub(crate) cpu: Cpu,
    pub(crate) memory: Memory,
    /// See [`host::disk_io`].
    pub(crate) disk_io: BTreeMap<String, [u64; 4]>,
    pub(crate) stalls: Stalls,
    /// Without those of the cgroups below it.
    pub(crate) processes: u64,
    pub(crate) threads: u64,
    pub(crate) threads_max: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Cpu {
    pub(crate) nanoseconds: u64,
    pub(crate) user_micros: u64,
    pub(crate) system_micros: u64,
    pub(crate) periods: u64,
    pub(crate) throttled_periods: u64,
    pub(crate) throttled_micros: u64,
    pub(crate) burst_periods: u64,
    pub(crate) burst_micros: u64,
    pub(crate) shares: u64,
    pub(crate) period_micros: u64,
    pub(crate) quota_micros: u64,
}

/// Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Memory {
    pub(crate) usage: u64,
    pub(crate) working_set: u64,
    pub(crate) peak: u64,
    pub(crate) rss: u64,
    pub(crate) cache: u64,
    pub(crate) mapped_file: u64,
    pub(crate) active_file: u64,
    pub(crate) inactive_file: u64,
    pub(crate) dirty: u64,
    pub(crate) writeback: u64,
    pub(crate) kernel: u64,
    pub(crate) swap: u64,
    pub(crate) limit: u64,
    pub(crate) reservation: u64,
    /// On cgroup v1, of memory and swap together.
    pub(crate) swap_limit: u64,
    pub(crate) page_faults: u64,
    pub(crate) major_page_faults: u64,
    /// How often the usage has reached the limit.
    pub(crate) limit_hits: u64,
    /// How often it was throttled at `memory.high`.
    pub(crate) high_hits: u64,
    pub(crate) oom_kills: u64,
    /// Pages that reclaim has looked at, and those that it has taken.
    pub(crate) pages_scanned: u64,
    pub(crate) pages_reclaimed: u64,
    /// Reclaimed pages that were needed again.
    pub(crate) anon_refaults: u64,
    pub(crate) file_refaults: u64,
}

impl CgroupStats {
    /// `dir` gives the cgroup's directory for a controller. `None` if it does not exist.
    pub(crate) fn read(dir: impl Fn(&str) -> PathBuf) -> Option<Self> {
        let cpu = dir("cpu");
        let pids = dir("pids");
        Some(Self {
            created_seconds: fs::metadata(cpu.join("cgroup.procs")).ok()?.mtime(),
            cpu: Cpu::read(&cpu, &dir("cpuacct")),
            memory: Memory::read(&dir("memory")),
            disk_io: host::disk_io(&dir("blkio")),
            stalls: Stalls::of(&cpu),
            processes: host::processes_in(&cpu),
            threads: host::number(&pids.join("pids.current")).unwrap_or(0),
            threads_max: host::number(&pids.join("pids.max")).unwrap_or(0),
        })
    }
}

impl Cpu {
    fn read(dir: &Path, accounting: &Path) -> Self {
        let mut values = host::key_values(&dir.join("cpu.stat"));
        values.extend(host::key_values(&accounting.join("cpuacct.stat")));
        let stat = |key: &str| values.get(key).copied().unwrap_or(0);
        let number = |file: &str| host::number(&dir.join(file));

        let max = host::read(dir.join("cpu.max")).unwrap_or_default();
        let of_max = |index| max.split_whitespace().nth(index)?.parse().ok();
        // As cAdvisor: the range of weights, 1 to 10,000, stands for that of shares, 2 to 262,144.
        let of_weight = number("cpu.weight").map(|weight| 2 + weight.saturating_sub(1) * 262_142 / 9_999);

        // Of the two keys in a sum, each cgroup version has one.
        Self {
            nanoseconds: host::number(&accounting.join("cpuacct.usage")).unwrap_or(stat("usage_usec") * 1_000),
            user_micros: stat("user_usec") + stat("user") * TICK_MICROS,
            system_micros: stat("system_usec") + stat("system") * TICK_MICROS,
            periods: stat("nr_periods"),
            throttled_periods: stat("nr_throttled"),
            throttled_micros: stat("throttled_usec") + stat("throttled_time") / 1_000,
            burst_periods: stat("nr_bursts"),
            burst_micros: stat("burst_usec") + stat("burst_time") / 1_000,
            shares: of_weight.or_else(|| number("cpu.shares")).unwrap_or(0),
            period_micros: of_max(1).or_else(|| number("cpu.cfs_period_us")).unwrap_or(0),
            quota_micros: of_max(0).or_else(|| number("cpu.cfs_quota_us")).unwrap_or(0),
        }
    }
}

impl Memory {
    fn read(dir: &Path) -> Self {
        let values = host::key_values(&dir.join("memory.stat"));
        // cgroup v1 has some of v2's keys too, but without the cgroups below.
        let stat = |v2: &str, v1: &str| values.get(v1).or(values.get(v2)).copied().unwrap_or(0);
        let number = |name: &str| host::number(&dir.join(format!("memory.{name}")));
        let file = |v2, v1| number(v2).or_else(|| number(v1)).filter(|bytes| *bytes < LIMIT_BYTES_MAX).unwrap_or(0);

        let events = host::key_values(&dir.join("memory.events"));
        let usage = file("current", "usage_in_bytes");
        let inactive_file = stat("inactive_file", "total_inactive_file");
        Self {
            usage,
            working_set: usage.saturating_sub(inactive_file),
            peak: file("peak", "max_usage_in_bytes"),
            rss: stat("anon", "total_rss"),
            cache: stat("file", "total_cache"),
            mapped_file: stat("file_mapped", "total_mapped_file"),
            active_file: stat("active_file", "total_active_file"),
            inactive_file,
            dirty: stat("file_dirty", "total_dirty"),
            writeback: stat("file_writeback", "total_writeback"),
            kernel: values.get("kernel").copied().or_else(|| number("kmem.usage_in_bytes")).unwrap_or(0),
            swap: host::swap_bytes(dir),
            limit: file("max", "limit_in_bytes"),
            reservation: file("min", "soft_limit_in_bytes"),
            swap_limit: file("swap.max", "memsw.limit_in_bytes"),
            page_faults: stat("pgfault", "total_pgfault"),
            major_page_faults: stat("pgmajfault", "total_pgmajfault"),
            limit_hits: number("failcnt").or(events.get("max").copied()).unwrap_or(0),
            high_hits: events.get("high").copied().unwrap_or(0),
            pages_scanned: stat("pgscan", "total_pgscan"),
            pages_reclaimed: stat("pgsteal", "total_pgsteal"),
            anon_refaults: stat("workingset_refault_anon", "total_workingset_refault_anon"),
            file_refaults: stat("workingset_refault_file", "total_workingset_refault_file"),
            oom_kills: host::oom_kills(dir),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> CgroupStats {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in files.iter().chain(&[("cgroup.procs", "")]) {
            fs::write(dir.path().join(name), content).unwrap();
        }
        CgroupStats::read(|_| dir.path().to_owned()).unwrap()
    }

    #[test]
    fn both_cgroup_versions_give_the_same_figures() {
        let v2 = read(&[
            ("cpu.stat", "usage_usec 30000\nuser_usec 20000\nsystem_usec 10000\nthrottled_usec 5\n"),
            ("cpu.max", "max 100000\n"),
            ("cpu.weight", "1\n"),
            ("memory.current", "900\n"),
            ("memory.max", "max\n"),
            ("memory.stat", "anon 500\nfile 300\ninactive_file 200\n"),
        ]);
        let v1 = read(&[
            ("cpuacct.usage", "30000000\n"),
            ("cpuacct.stat", "user 2\nsystem 1\n"),
            ("cpu.stat", "throttled_time 5000\n"),
            ("cpu.cfs_period_us", "100000\n"),
            ("cpu.cfs_quota_us", "-1\n"),
            ("cpu.shares", "2\n"),
            ("memory.usage_in_bytes", "900\n"),
            ("memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory.stat", "inactive_file 0\ntotal_rss 500\ntotal_cache 300\ntotal_inactive_file 200\n"),
        ]);

        assert_eq!((v2.cpu, v2.memory), (v1.cpu, v1.memory));
        assert_eq!([v2.cpu.nanoseconds, v2.memory.working_set, v2.memory.limit], [30_000_000, 700, 0]);
    }
}
