//! Which child dies first when memory runs out, and the memory limit of the control loops.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};

use super::child::Child;

const OOM_SCORE_FILE: &str = "/proc/self/oom_score_adj";
const OOM_SCORE_MAX: i32 = 1000;

/// Raises this process's OOM score above the inherited one, which needs no privileges.
pub(super) fn set_oom_score(child: Child) {
    let raise = match child {
        Child::Store => return,
        Child::Apiserver => OOM_SCORE_MAX / 2,
        Child::ControlLoops => OOM_SCORE_MAX,
    };

    let set = || {
        let inherited: i32 = fs::read_to_string(OOM_SCORE_FILE)?.trim().parse()?;
        anyhow::Ok(fs::write(OOM_SCORE_FILE, (inherited + raise).min(OOM_SCORE_MAX).to_string())?)
    };
    if let Err(error) = set() {
        tracing::warn!(child = child.name(), %error, "failed to set the OOM score");
    }
}

/// Half of the machine's memory, or of the smallest limit among this process's cgroups.
pub(super) fn default_limit_bytes() -> Result<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").context("failed to read /proc/meminfo")?;
    let machine = field_bytes(&meminfo, "MemTotal:").context("/proc/meminfo has no MemTotal")?;

    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = cgroups.lines().filter_map(|line| cgroup_limit_bytes(Path::new("/sys/fs/cgroup"), line));
    Ok(cgroup.fold(machine, u64::min) / 2)
}

/// The memory limit that applies to a line of `/proc/self/cgroup`, of version 1 or 2.
fn cgroup_limit_bytes(mount: &Path, line: &str) -> Option<u64> {
    let (controller, path) = line.split_once(':')?.1.split_once(":/")?;
    let file = match controller {
        "" => "memory.max",
        "memory" => "memory.limit_in_bytes",
        _ => return None,
    };

    let limit = |dir| fs::read_to_string(mount.join(controller).join(dir).join(file)).ok()?.trim().parse().ok();
    Path::new(path).ancestors().filter_map(limit).min()
}

/// A process's own memory, resident or swapped. The program's pages are shared, and not counted.
pub(super) fn used_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(field_bytes(&status, "RssAnon:")? + field_bytes(&status, "VmSwap:").unwrap_or(0))
}

fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = value.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_limit_of_a_cgroup_and_its_ancestors_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("system.slice/memory.max", "4096"),
            ("system.slice/unit/memory.max", "max"),
            ("memory/memory.limit_in_bytes", "8192"),
            ("memory/unit/memory.limit_in_bytes", "1024"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }

        assert_eq!(cgroup_limit_bytes(mount.path(), "0::/system.slice/unit"), Some(4096));
        assert_eq!(cgroup_limit_bytes(mount.path(), "4:memory:/unit"), Some(1024));
        assert_eq!(cgroup_limit_bytes(mount.path(), "0::/"), None);
        assert_eq!(cgroup_limit_bytes(mount.path(), "1:cpu:/unit"), None);
    }
}
