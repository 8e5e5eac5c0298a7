//! The masters' memory caps, and what their processes use below them.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use xebec_machine::{cgroups, memory};

use crate::scale::usage::role;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The roles that the report has, in its order.
const ROLES: [&str; 3] = ["store", "apiserver", "control-loops"];
/// Of each role on each master, in a phase: the one before its restart, and the one after.
const EXPECTED_PROCESSES: usize = 2;

/// A memory cgroup of version 1 or 2. It is removed when this is dropped.
pub struct MemoryCap(PathBuf);

impl MemoryCap {
    pub fn new(master: usize, mib: u64) -> Result<Self> {
        let is_version_1 = Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes").exists();
        let (root, limit_file) = if is_version_1 {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        } else {
            ("/sys/fs/cgroup", "memory.max")
        };

        let cap = Self(Path::new(root).join(format!("xebec-bench-{}-m{master}", std::process::id())));
        let created = fs::create_dir(&cap.0).and_then(|()| fs::write(cap.0.join(limit_file), (mib << 20).to_string()));
        created.with_context(|| format!("failed to limit memory in {}; that needs root", cap.0.display()))?;
        Ok(cap)
    }

    pub fn processes_file(&self) -> PathBuf {
        self.0.join("cgroup.procs")
    }

    /// Processes that the kernel has killed in it so far.
    pub fn oom_kills(&self) -> usize {
        let count = |file: &str| -> Option<usize> {
            let text = fs::read_to_string(self.0.join(file)).ok()?;
            text.lines().find_map(|line| line.strip_prefix("oom_kill "))?.parse().ok()
        };
        count("memory.events").or_else(|| count("memory.oom_control")).unwrap_or(0)
    }
}

impl Drop for MemoryCap {
    fn drop(&mut self) {
        cgroups::remove(&self.0);
    }
}

/// By role.
#[derive(Default)]
pub struct Peaks {
    /// Of anonymous memory, on any master.
    bytes: BTreeMap<String, u64>,
    /// Also by master.
    pids: BTreeMap<(String, usize), BTreeSet<i32>>,
}

impl Peaks {
    pub async fn follow(&mut self, caps: &[MemoryCap]) -> Infallible {
        loop {
            for (master, cap) in caps.iter().enumerate() {
                let mut pids = Vec::new();
                cgroups::collect_pids(&cap.0, &mut pids);
                pids.into_iter().for_each(|pid| self.sample(master, pid));
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    fn sample(&mut self, master: usize, pid: i32) {
        let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let role = role(&command_line);
        let Some(bytes) = memory::used_bytes(pid.cast_unsigned()).filter(|_| ROLES.contains(&role)) else { return };

        let peak = self.bytes.entry(role.to_owned()).or_default();
        *peak = bytes.max(*peak);
        self.pids.entry((role.to_owned(), master)).or_default().insert(pid);
    }

    /// Processes that their supervisor had to start again.
    pub fn killed(&self) -> usize {
        self.pids.values().map(|pids| pids.len().saturating_sub(EXPECTED_PROCESSES)).sum()
    }
}

impl fmt::Display for Peaks {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peaks = ROLES.map(|role| format!("{role} {}", self.bytes.get(role).unwrap_or(&0) >> 20));
        out.write_str(&peaks.join(", "))
    }
}
