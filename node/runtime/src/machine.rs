//! What the machine is and has, from `/proc` and friends.

use std::{
    collections::BTreeMap,
    fs,
    net::{SocketAddr, SocketAddrV6},
    path::Path,
};

use k8s_openapi::{
    api::core::v1::{NodeSwapStatus, NodeSystemInfo},
    apimachinery::pkg::api::resource::Quantity,
};
use xebec_node_core::{
    cgroup::Limits, cpu_set::CpuSet, eviction::Thresholds, resolv, resources, security::HostSecurity,
};

use crate::kernel;

/// Version of the kubelet API we are compatible with.
pub(crate) const KUBELET_VERSION: &str = xebec_api::version::VERSION;

/// The unit of `/proc/stat` (`USER_HZ` is 100).
const TICK_NANOSECONDS: u64 = 10_000_000;

/// Resources of a node by name.
pub type Resources = BTreeMap<String, Quantity>;

/// What a node has, and what of it pods may use.
#[derive(Debug, Clone)]
pub struct Machine {
    /// All there is.
    pub capacity: Resources,
    /// What pods may use.
    pub allocatable: Resources,
    /// The cgroup limits of all pods together.
    pub all_pods: Limits,
}

/// What a node's capacity and allocatable resources depend on, beside the machine. The lists have `name=quantity`.
pub(crate) struct CapacityOptions<'a> {
    /// Without containers, a node has no huge pages and keeps no margin for eviction.
    pub(crate) has_containers: bool,
    /// Its file system is the node's ephemeral storage. It need not exist yet.
    pub(crate) pods_dir: &'a Path,
    pub(crate) max_pods: u32,
    /// Reported in place of what is measured.
    pub(crate) overrides: &'a [String],
    pub(crate) system_reserved: &'a [String],
    pub(crate) kube_reserved: &'a [String],
    /// In place of the `cpu` of both reservations.
    pub(crate) reserved_cpus: Option<&'a CpuSet>,
    pub(crate) eviction_hard: Thresholds,
}

fn meminfo(field: &str) -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(field)).unwrap_or_default();
    let kibibytes: u64 = line.split_whitespace().nth(1).and_then(|number| number.parse().ok()).unwrap_or(0);
    kibibytes * 1024
}

/// The machine's memory, in bytes.
pub fn memory_bytes() -> i64 {
    i64::try_from(meminfo("MemTotal:")).unwrap_or(i64::MAX)
}

/// The machine's swap, in bytes.
pub fn swap_bytes() -> i64 {
    i64::try_from(meminfo("SwapTotal:")).unwrap_or(i64::MAX)
}

pub fn swap_used_bytes() -> u64 {
    meminfo("SwapTotal:").saturating_sub(meminfo("SwapFree:"))
}

/// When the machine started, since the epoch.
pub fn boot_seconds() -> i64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("btime ")?.parse().ok()).unwrap_or(0)
}

/// Memory in use that the kernel cannot reclaim, in bytes. Preallocated huge pages are part of it even while they are free,
/// so eviction does not count on them.
pub fn memory_used_bytes() -> u64 {
    meminfo("MemTotal:").saturating_sub(meminfo("MemAvailable:"))
}

/// CPU time used on all cores since boot, in nanoseconds.
pub fn cpu_nanoseconds() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let fields = text.lines().next().unwrap_or_default().split_whitespace().skip(1);
    let ticks: Vec<u64> = fields.map(|field| field.parse().unwrap_or(0)).collect();
    // user, nice, system, irq and softirq (proc_stat(5)).
    [0, 1, 2, 5, 6].iter().filter_map(|index| ticks.get(*index)).sum::<u64>() * TICK_NANOSECONDS
}

/// Size and free space of a file system, in bytes; zeroes if it cannot be seen.
pub fn disk(path: &Path) -> (u64, u64) {
    let file_system = crate::stats::host::FileSystem::of(path);
    (file_system.capacity.bytes, file_system.available.bytes)
}

/// The number of processes and threads that the kernel allows.
pub fn pids_max() -> u64 {
    let read = |name: &str| fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?.trim().parse().ok();
    ["pid_max", "threads-max"].into_iter().filter_map(read).min().unwrap_or(0)
}

impl Machine {
    /// The machine's capacity, with the overrides and reservations.
    ///
    /// # Errors
    /// A list has an entry that is not `name=quantity`, or reserves a resource that the node lacks.
    pub(crate) fn measure(options: &CapacityOptions<'_>) -> Result<Self, String> {
        let disk_bytes = options.pods_dir.ancestors().find(|dir| dir.exists()).map_or(0, |dir| disk(dir).0);
        let huge_pages = if options.has_containers { kernel::huge_pages() } else { BTreeMap::new() };

        let mut capacity: Resources = [
            ("cpu".to_owned(), Quantity(kernel::cpu_count().to_string())),
            ("memory".to_owned(), Quantity(format!("{}Ki", memory_bytes() / 1024))),
            ("ephemeral-storage".to_owned(), Quantity(disk_bytes.to_string())),
            ("pods".to_owned(), Quantity(options.max_pods.to_string())),
        ]
        .into();
        capacity.extend(huge_pages.iter().map(|(size, bytes)| (size.resource(), resources::binary_quantity(*bytes))));
        capacity.extend(resources::parse_list(options.overrides)?);

        let mut allocatable = capacity.clone();
        let mut reserved =
            [resources::parse_list(options.system_reserved)?, resources::parse_list(options.kube_reserved)?];
        if let Some(cpus) = options.reserved_cpus {
            reserved[0].insert("cpu".into(), Quantity(cpus.len().to_string()));
            reserved[1].remove("cpu");
        }

        let mut pids = None;
        for (name, kept) in reserved.into_iter().flatten() {
            if name == "pid" {
                *pids.get_or_insert(i64::try_from(pids_max()).unwrap_or(i64::MAX)) -= resources::whole_value(&kept);
            } else if !capacity.contains_key(&name) {
                return Err(format!("cannot reserve {name:?}: the node has no such resource"));
            }

            if let Some(amount) = allocatable.get_mut(&name) {
                *amount = if name == "cpu" {
                    Quantity(format!("{}m", (resources::milli_value(amount) - resources::milli_value(&kept)).max(0)))
                } else {
                    Quantity((resources::whole_value(amount) - resources::whole_value(&kept)).max(0).to_string())
                };
            }
        }

        let amounts = resources::amounts(&allocatable);
        let all_pods = Limits {
            memory_bytes: amounts.get("memory").copied(),
            pids,
            ..Limits::weighted(amounts.get("cpu").copied().unwrap_or(0))
        };

        // Pods are evicted at the hard thresholds, so the scheduler must not count on what lies beyond them.
        let hard = options.eviction_hard;
        let margins = [
            ("memory", hard.memory_available, huge_pages.values().sum::<i64>().unsigned_abs()),
            ("ephemeral-storage", hard.nodefs_available, 0),
        ];
        if options.has_containers {
            for (name, threshold, set_aside) in margins {
                let amount = |list: &Resources| u64::try_from(resources::whole_value(&list[name])).unwrap_or(0);
                let left =
                    amount(&allocatable).saturating_sub(threshold.amount(amount(&capacity))).saturating_sub(set_aside);
                // In the notation of the capacity, as a kubelet's.
                let quantity = match i64::try_from(left) {
                    Ok(bytes) if capacity[name].0.ends_with('i') => resources::binary_quantity(bytes),
                    _ => Quantity(left.to_string()),
                };
                allocatable.insert(name.to_owned(), quantity);
            }
        }

        Ok(Self { capacity, allocatable, all_pods })
    }
}

/// The Node's `nodeInfo`. `node` stands in for the UUID of a machine that has none.
pub fn system_info(node: &str, runtime_version: String, kubelet_version: String) -> NodeSystemInfo {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    let os_release = read("/etc/os-release");
    let os_image = os_release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned());
    let uuids = ["/sys/class/dmi/id/product_uuid", "/etc/machine-id"].map(read);

    NodeSystemInfo {
        architecture: architecture().to_owned(),
        boot_id: read("/proc/sys/kernel/random/boot_id"),
        container_runtime_version: runtime_version,
        kernel_version: read("/proc/sys/kernel/osrelease"),
        kube_proxy_version: String::new(),
        kubelet_version,
        machine_id: read("/etc/machine-id"),
        operating_system: "linux".to_owned(),
        os_image,
        system_uuid: uuids.into_iter().find(|uuid| !uuid.is_empty()).unwrap_or_else(|| node.to_owned()),
        swap: (swap_bytes() > 0).then(|| NodeSwapStatus { capacity: Some(swap_bytes()) }),
    }
}

/// The architecture in Go's words, as node labels have it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The security modules that the kernel has enabled.
pub fn security() -> HostSecurity {
    HostSecurity {
        apparmor: fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|text| text.starts_with(b"Y")),
        selinux: Path::new("/sys/fs/selinux/enforce").exists(),
        allowed_unsafe_sysctls: Vec::new(),
    }
}

/// The host's resolver configuration.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The servers that systemd-resolved forwards to.
const RESOLVED_UPLINK_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// A `resolv.conf`, if it can be read.
pub(crate) fn read_resolv(path: &Path) -> Option<resolv::Resolv> {
    // A comment may be in any encoding.
    fs::read(path).ok().map(|bytes| resolv::parse(&String::from_utf8_lossy(&bytes)))
}

/// A `nameserver` of that file. A link-local address names its interface, as in `fe80::1%eth0`.
pub(crate) fn name_server(text: &str, port: u16) -> Option<SocketAddr> {
    let Some((address, zone)) = text.split_once('%') else { return Some(SocketAddr::new(text.parse().ok()?, port)) };
    let scope = zone.parse().ok().or_else(|| nix::net::if_::if_nametoindex(zone).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, port, 0, scope).into())
}

/// The resolver that pods inherit from the host's `resolv.conf` at `path`.
pub(crate) fn pod_resolv(path: &Path) -> resolv::Resolv {
    resolv::reachable_from_pods(read_resolv(path).unwrap_or_default(), read_resolv(RESOLVED_UPLINK_CONF.as_ref()))
}

/// A directory that is in memory, for secrets: `/run` where it is, else `/dev/shm`, else none.
pub fn memory_dir(node: &str) -> Option<std::path::PathBuf> {
    let in_memory = |root: &&&str| {
        nix::sys::statfs::statfs(**root).is_ok_and(|stat| stat.filesystem_type() == nix::sys::statfs::TMPFS_MAGIC)
    };
    ["/run", "/dev/shm"].iter().find(in_memory).map(|root| Path::new(root).join("xebec").join(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_read_as_glibc_reads_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, b"# caf\xe9\nnameserver fe80::53%lo\nnameserver 192.0.2.1\nnameserver fe80::1%absent\n")
            .unwrap();

        let servers = read_resolv(file.path()).unwrap().servers;
        let addresses: Vec<_> =
            servers.iter().filter_map(|server| Some(name_server(server, 53)?.to_string())).collect();
        assert_eq!(addresses, ["[fe80::53%1]:53", "192.0.2.1:53"]);
    }
}
