//! The CPU time, memory and disk space that masters use.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

use super::masters::Master;
use crate::processes::Process;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// All processes of the masters at one time.
pub struct Usage {
    pub at: Instant,
    pub processes: Vec<ProcessUsage>,
    pub largest_master_mib: f64,
    /// Of all hollow nodes, which are no part of the other figures.
    pub nodes_cpu: Duration,
}

pub struct ProcessUsage {
    /// Such as `m0/store`.
    pub name: String,
    pub pid: i32,
    pub cpu: Duration,
    /// Proportional set size: a page that processes share counts once in their sum.
    pub pss_mib: f64,
}

impl Usage {
    pub fn read(masters: &[Master], nodes: &[Process]) -> Result<Self> {
        let mut nodes_cpu = Duration::ZERO;
        for process in nodes {
            nodes_cpu += xebec_machine::usage::cpu_time(process.pid())?;
        }

        let mut usage = Self { at: Instant::now(), processes: Vec::new(), largest_master_mib: 0.0, nodes_cpu };
        for master in masters {
            let mut pids = Vec::new();
            for parent in master.processes.iter().map(Process::pid) {
                pids.push(parent);
                pids.extend(xebec_machine::process::children(parent));
            }

            let mut master_mib = 0.0;
            for pid in pids {
                let process = ProcessUsage::read(&master.name, pid);
                let process = process.with_context(|| format!("process {pid} of {} has exited", master.name))?;
                master_mib += process.pss_mib;
                usage.processes.push(process);
            }
            usage.largest_master_mib = usage.largest_master_mib.max(master_mib);
        }
        Ok(usage)
    }

    pub fn total_mib(&self) -> f64 {
        self.processes.iter().map(|process| process.pss_mib).sum()
    }

    /// Fails if a process was restarted, which resets its CPU time and its memory.
    pub fn cpu_since(&self, earlier: &Self) -> Result<Duration> {
        let pids = |usage: &Self| usage.processes.iter().map(|process| process.pid).collect::<Vec<_>>();
        ensure!(pids(self) == pids(earlier), "a process of a master was restarted");

        Ok(self.processes.iter().zip(&earlier.processes).map(|(now, before)| now.cpu - before.cpu).sum())
    }

    /// The mean number of cores in use.
    pub fn cores_since(&self, earlier: &Self) -> Result<f64> {
        Ok(self.cpu_since(earlier)?.div_duration_f64(self.at - earlier.at))
    }
}

impl ProcessUsage {
    fn read(master: &str, pid: i32) -> Result<Self> {
        let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
        let pss = rollup.lines().find_map(|line| line.strip_prefix("Pss:")).context("smaps_rollup has no Pss")?;
        let pss_kib: f64 = pss.trim().trim_end_matches(" kB").parse()?;

        let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
        let name = format!("{master}/{}", role(&command_line));
        Ok(Self { name, pid, cpu: xebec_machine::usage::cpu_time(pid)?, pss_mib: pss_kib / 1024.0 })
    }
}

pub fn role(command_line: &str) -> &str {
    let arguments: Vec<&str> = command_line.split('\0').collect();
    match arguments[..] {
        [_, "master-child", child, ..] => child,
        [_, "master", ..] => "master",
        _ => arguments[0].rsplit('/').next().unwrap_or_default(),
    }
}

/// The disk space of the files below a directory.
pub fn disk_mib(root: &Path) -> Result<f64> {
    let mut bytes = 0;
    let mut pending = vec![fs::read_dir(root)?];
    while let Some(entries) = pending.pop() {
        for entry in entries.flatten() {
            // The store deletes files and directories meanwhile.
            let Ok(metadata) = entry.metadata() else { continue };
            bytes += metadata.blocks() * BLOCK_BYTES;
            if metadata.is_dir() {
                pending.extend(fs::read_dir(entry.path()).ok());
            }
        }
    }
    Ok(bytes as f64 / (1024.0 * 1024.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_named_by_its_role() {
        assert_eq!(role("/bin/xebec\0master-child\0store\0/data\0"), "store");
        assert_eq!(role("/bin/xebec\0master\0--name=m0\0"), "master");
        assert_eq!(role("/bin/etcd\0--name=m0\0"), "etcd");
    }
}
