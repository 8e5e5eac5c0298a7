//! The kernel's CPUs, huge pages and swap accounting, and the settings that workloads expect of it.

use std::{collections::BTreeMap, fs, io, path::Path};

use xebec_node_core::{cgroup::Version, cpu_set::CpuSet, huge_pages::PageSize};

use crate::stats::host::number;

const CPUS_DIR: &str = "/sys/devices/system/cpu";

/// What every kubelet sets below `/proc/sys`: a large process can fork, a crashed machine reboots, and each container has a keyring.
const TUNABLES: [(&str, &str); 6] = [
    ("vm/overcommit_memory", "1"),
    ("vm/panic_on_oom", "0"),
    ("kernel/panic", "10"),
    ("kernel/panic_on_oops", "1"),
    ("kernel/keys/root_maxkeys", "1000000"),
    ("kernel/keys/root_maxbytes", "25000000"),
];

/// Sets the tunables below `dir`. With `is_protected`, one that differs is an error instead.
pub(crate) fn tune(dir: &Path, is_protected: bool) -> io::Result<()> {
    // Only the initial network namespace has this file. A node in any other shares the kernel with its host.
    let owns_kernel = dir.join("net/core/netdev_max_backlog").exists();

    for (name, wanted) in TUNABLES {
        let Ok(current) = fs::read_to_string(dir.join(name)) else { continue };
        if current.trim() == wanted {
            continue;
        }
        if is_protected {
            return Err(io::Error::other(format!("the sysctl {name} is {}; set it to {wanted}", current.trim())));
        }
        if owns_kernel && let Err(error) = fs::write(dir.join(name), wanted) {
            tracing::warn!(sysctl = name, %error, "failed to set a kernel tunable");
        }
    }
    Ok(())
}

fn cpu_list(path: &str) -> io::Result<CpuSet> {
    fs::read_to_string(Path::new(CPUS_DIR).join(path))?.parse().map_err(io::Error::other)
}

/// The number of online CPUs, whichever of them the agent itself may use.
pub(crate) fn cpu_count() -> usize {
    let own = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    cpu_list("online").map_or_else(|_| own(), |cpus| cpus.len())
}

/// The directories of thermal counters, which are a side channel.
pub(crate) fn thermal_throttle_dirs() -> Vec<String> {
    let cpus = cpu_list("possible").unwrap_or_default();
    cpus.iter().map(|id| format!("{CPUS_DIR}/cpu{id}/thermal_throttle")).filter(|dir| Path::new(dir).exists()).collect()
}

/// The preallocated bytes of each size of huge page.
pub(crate) fn huge_pages() -> BTreeMap<PageSize, i64> {
    huge_pages_in(Path::new("/sys/kernel/mm/hugepages"))
}

/// As [`huge_pages`], from a directory of pools such as a NUMA node's.
pub(crate) fn huge_pages_in(dir: &Path) -> BTreeMap<PageSize, i64> {
    let pool = |entry: fs::DirEntry| {
        let kibibytes = entry.file_name().to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let size = PageSize::from_kibibytes(kibibytes);
        let pages = i64::try_from(number(&entry.path().join("nr_hugepages"))?).ok()?;
        Some((size, pages * size.bytes()))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(pool).collect()
}

/// The cgroup version below `mount`.
pub(crate) fn cgroup_version(mount: &Path) -> Version {
    if mount.join("cgroup.controllers").exists() { Version::V2 } else { Version::V1 }
}

/// Whether the cgroups below `mount` can limit swap.
pub(crate) fn has_swap_accounting(mount: &Path) -> bool {
    // The root of cgroup v2 has no limits, so its children are looked at too.
    let children = fs::read_dir(mount).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut cgroups = children.chain([mount.to_owned()]);
    cgroups.any(|dir| dir.join("memory.swap.max").exists() || dir.join("memory.memsw.limit_in_bytes").exists())
}

pub(crate) fn set_sysctl(path: &Path, value: &str) {
    if let Err(error) = fs::write(path, value) {
        tracing::warn!(path = %path.display(), %error, "failed to set a sysctl");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunables_are_set_only_on_a_machine_of_the_nodes_own() {
        let dir = tempfile::tempdir().unwrap();
        let overcommit = dir.path().join("vm/overcommit_memory");
        fs::create_dir(dir.path().join("vm")).unwrap();
        fs::write(&overcommit, "0\n").unwrap();
        tune(dir.path(), false).unwrap();
        assert_eq!(number(&overcommit), Some(0));

        fs::create_dir_all(dir.path().join("net/core/netdev_max_backlog")).unwrap();
        assert!(tune(dir.path(), true).unwrap_err().to_string().contains("overcommit_memory is 0"));
        tune(dir.path(), false).unwrap();
        assert_eq!(number(&overcommit), Some(1));
    }
}
