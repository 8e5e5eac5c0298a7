//! CPU quotas: a cgroup of version 1 or 2 whose processes share a part of one core, as on a throttled virtual machine.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use xebec_machine::{cgroups, process::wait_for};

const ROOT: &str = "/sys/fs/cgroup";
/// The kernel's default period. A group that has used its quota stands still for the rest of it.
const PERIOD_MICROS: u32 = 100_000;
/// Time for a cgroup to become empty.
const REMOVAL_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
enum Version {
    One,
    Two,
}

/// A cgroup. When it is dropped, its processes move to that of this process, from which they came.
#[derive(Debug)]
pub(crate) struct CpuGroup {
    version: Version,
    dir: PathBuf,
    origin: PathBuf,
}

/// Whether this process may set quotas.
pub(crate) fn is_possible() -> bool {
    nix::unistd::geteuid().is_root() && version().is_some()
}

fn version() -> Option<Version> {
    if Path::new(ROOT).join("cpu/cpu.cfs_quota_us").exists() {
        return Some(Version::One);
    }
    let controllers = fs::read_to_string(Path::new(ROOT).join("cgroup.subtree_control")).unwrap_or_default();
    controllers.split_whitespace().any(|name| name == "cpu").then_some(Version::Two)
}

/// The cgroup of this process. A container may see only its own part of the hierarchy, as the root.
fn own_group(hierarchy: &Path, controller: &str) -> PathBuf {
    let table = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let path = table.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then(|| hierarchy.join(path.trim_start_matches('/')))
    });
    path.filter(|path| path.is_dir()).unwrap_or_else(|| hierarchy.to_owned())
}

impl CpuGroup {
    fn locate(host: &str) -> Option<Self> {
        let version = version()?;
        let (parent, origin) = match version {
            Version::One => {
                let own = own_group(&Path::new(ROOT).join("cpu"), "cpu");
                (own.clone(), own)
            }
            // Below the root, a cgroup with processes cannot have children with limits.
            Version::Two => (ROOT.into(), own_group(Path::new(ROOT), "")),
        };
        Some(Self { version, dir: parent.join(format!("{host}-cpu")), origin })
    }

    /// The group of a host, without a quota yet. `host` is unique on the machine.
    pub(crate) fn create(host: &str) -> Result<Self> {
        let group = Self::locate(host).context("no cgroups limit CPU time on this machine")?;
        fs::create_dir_all(&group.dir).with_context(|| format!("failed to create {}", group.dir.display()))?;
        Ok(group)
    }

    /// Removes the group that a killed run has left for a host, if there is one.
    pub(crate) fn sweep(host: &str) {
        drop(Self::locate(host));
    }

    /// Moves a process in. Its later children are in the group too.
    pub(crate) fn add(&self, pid: i32) -> Result<()> {
        move_process(pid, &self.dir)
    }

    /// Limits the group to so many thousandths of a core; `None` lifts the limit.
    pub(crate) fn set_quota(&self, millicores: Option<u32>) -> Result<()> {
        let micros = millicores.map(|millicores| u64::from(millicores) * u64::from(PERIOD_MICROS) / 1_000);
        let (file, value) = match (self.version, micros) {
            (Version::One, Some(micros)) => ("cpu.cfs_quota_us", micros.to_string()),
            (Version::One, None) => ("cpu.cfs_quota_us", "-1".to_owned()),
            (Version::Two, Some(micros)) => ("cpu.max", format!("{micros} {PERIOD_MICROS}")),
            (Version::Two, None) => ("cpu.max", "max".to_owned()),
        };

        let path = self.dir.join(file);
        fs::write(&path, value).with_context(|| format!("failed to write {}", path.display()))
    }

    fn remove(&self) -> Result<()> {
        if !self.dir.exists() {
            return Ok(());
        }
        self.set_quota(None)?;

        wait_for(REMOVAL_MAX, &format!("{} to be empty", self.dir.display()), || {
            let mut pids = Vec::new();
            cgroups::collect_pids(&self.dir, &mut pids);
            for pid in pids {
                move_process(pid, &self.origin)?;
            }
            Ok(fs::remove_dir(&self.dir).ok())
        })
    }
}

fn move_process(pid: i32, group: &Path) -> Result<()> {
    match fs::write(group.join("cgroup.procs"), pid.to_string()) {
        // It has exited meanwhile.
        Err(error) if error.raw_os_error() == Some(nix::errno::Errno::ESRCH as i32) => Ok(()),
        moved => moved.with_context(|| format!("failed to move process {pid} to {}", group.display())),
    }
}

impl Drop for CpuGroup {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            tracing::warn!(error = format!("{error:#}"), "failed to remove a CPU cgroup");
        }
    }
}
