//! Resource limit faults: open files and memory.

use std::{fmt, fs, path::PathBuf};

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};

use super::{ClusterState, FaultAction, child::ChildFault};
use crate::stores::{Hosts, Member};
use xebec_machine::shell;

/// Files that a limited member may open beyond those that are open.
const FILES_LEFT: u64 = 3;
/// MiB that a limited member may take beyond what it has.
const MEMORY_LEFT_MIB: std::ops::Range<u32> = 1..8;

/// A fault of one process of a running member: its store's limits are lowered, or a master's child gets a signal. A store that
/// dies of a limit is started again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// Index of the member.
    pub member: usize,
    kind: Kind,
    outcome: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// `RLIMIT_NOFILE`; what it was.
    Files(Option<String>),
    /// A memory cgroup of its own: MiB beyond what it has.
    Memory(u32),
    Child(ChildFault),
}

/// The leader's files: clients and peers cannot connect, segments cannot be opened.
pub(super) fn files(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Limit(Limit { member: state.leader_or_any(rng), kind: Kind::Files(None), outcome: String::new() })
}

/// A member's memory.
pub(super) fn memory(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let member = rng.random_range(0..state.members);
    FaultAction::Limit(Limit { member, kind: Kind::Memory(rng.random_range(MEMORY_LEFT_MIB)), outcome: String::new() })
}

impl Limit {
    pub(super) fn of_child(member: usize, fault: ChildFault) -> Self {
        Self { member, kind: Kind::Child(fault), outcome: String::new() }
    }

    pub(super) fn inject(&mut self, hosts: &Hosts) -> Result<()> {
        let member = hosts.member(self.member);
        let pid = member.remember_store().with_context(|| format!("{} does not run", member.name()))?;
        match &mut self.kind {
            Kind::Child(fault) => fault.inject(member),
            Kind::Files(before) => {
                let open = fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
                *before = Some(files_limit(pid)?);
                limit_files(pid, &(open + FILES_LEFT).to_string())
            }
            Kind::Memory(more) => {
                let group = Group::of(hosts, member)?;
                // Memory that is already allocated stays charged to the previous cgroup.
                group.make(u64::from(*more) << 20)?;
                group.take_in(pid)
            }
        }
    }

    pub(super) fn heal(&mut self, hosts: &Hosts) -> Result<()> {
        let member = hosts.member(self.member);
        let pid = member.surviving_store();
        match (&self.kind, pid) {
            (Kind::Child(fault), _) => return fault.heal(member),
            (Kind::Files(Some(before)), Some(pid)) => limit_files(pid, before)?,
            (Kind::Files(_), _) => {}
            (Kind::Memory(_), _) => Group::of(hosts, member)?.remove(pid)?,
        }
        if pid.is_none() {
            self.outcome = ", it died".to_owned();
        }
        member.start()
    }
}

/// The soft limit.
fn files_limit(pid: i32) -> Result<String> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let line = limits.lines().find(|line| line.starts_with("Max open files")).context("no limit of open files")?;
    line.split_whitespace().nth(3).map(str::to_owned).context("no limit of open files")
}

fn limit_files(pid: i32, soft: &str) -> Result<()> {
    shell::run("prlimit", &[&format!("--pid={pid}"), &format!("--nofile={soft}:")]).map(drop)
}

/// A memory cgroup, of version 1 or 2.
struct Group {
    parent: PathBuf,
    name: String,
    limit_file: &'static str,
}

/// Where memory is limited on this machine: version 1 or 2 of cgroups.
fn memory_root() -> Option<(PathBuf, &'static str)> {
    let one = PathBuf::from("/sys/fs/cgroup/memory");
    if one.join("memory.limit_in_bytes").exists() {
        return Some((one, "memory.limit_in_bytes"));
    }
    let two = PathBuf::from("/sys/fs/cgroup");
    let controllers = fs::read_to_string(two.join("cgroup.subtree_control")).unwrap_or_default();
    controllers.split_whitespace().any(|name| name == "memory").then_some((two, "memory.max"))
}

/// Whether this process may limit memory.
pub(super) fn can_limit_memory() -> bool {
    nix::unistd::geteuid().is_root() && memory_root().is_some()
}

impl Group {
    fn of(hosts: &Hosts, member: &Member) -> Result<Self> {
        let (parent, limit_file) = memory_root().context("no cgroups limit memory here")?;
        Ok(Self { parent, name: format!("{}-{}", hosts.name(), member.name()), limit_file })
    }

    fn make(&self, limit_bytes: u64) -> Result<()> {
        let dir = self.parent.join(&self.name);
        fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        fs::write(dir.join(self.limit_file), limit_bytes.to_string()).context("cannot limit memory")
    }

    fn take_in(&self, pid: i32) -> Result<()> {
        fs::write(self.parent.join(&self.name).join("cgroup.procs"), pid.to_string()).context("cannot limit memory")
    }

    /// Its process goes back to where it came from.
    fn remove(&self, pid: Option<i32>) -> Result<()> {
        let dir = self.parent.join(&self.name);
        if !dir.exists() {
            return Ok(());
        }
        if let Some(pid) = pid {
            fs::write(dir.join(self.limit_file), "-1").or_else(|_| fs::write(dir.join(self.limit_file), "max"))?;
            fs::write(self.parent.join("cgroup.procs"), pid.to_string())?;
        }
        xebec_machine::process::wait_for(std::time::Duration::from_secs(5), "an empty cgroup", || {
            Ok(fs::remove_dir(&dir).ok())
        })
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "m{}", self.member + 1)?;
        match &self.kind {
            Kind::Memory(more) => write!(out, " to {more} MiB more than it has")?,
            Kind::Child(fault) => write!(out, " {fault}")?,
            Kind::Files(_) => {}
        }
        write!(out, "{}", self.outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_limited_while_it_runs() {
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let before = files_limit(pid).unwrap();
        limit_files(pid, "7").unwrap();
        assert_eq!(files_limit(pid).unwrap(), "7");
        limit_files(pid, &before).unwrap();
        assert_eq!(files_limit(pid).unwrap(), before);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
