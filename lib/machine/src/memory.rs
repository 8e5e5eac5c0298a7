//! How much memory this process may use, and how much one does.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};

/// The machine's memory, or the smallest limit among this process's cgroups.
///
/// # Errors
/// `/proc` does not say.
pub fn limit_bytes() -> Result<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").context("failed to read /proc/meminfo")?;
    let machine = field_bytes(&meminfo, "MemTotal:").context("/proc/meminfo has no MemTotal")?;

    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = cgroups.lines().filter_map(|line| cgroup_limit_bytes(Path::new("/sys/fs/cgroup"), line));
    Ok(cgroup.fold(machine, u64::min))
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
pub fn used_bytes(pid: u32) -> Option<u64> {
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
