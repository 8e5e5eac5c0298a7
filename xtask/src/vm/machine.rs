//! How the machines of the scenarios differ.

use super::{GUEST_ADDRESS, HOST_ADDRESS};

#[derive(Clone, Copy)]
pub struct Machine {
    pub containerd: Containerd,
    pub memory_mib: u32,
    /// Each has two CPUs, and an equal part of the memory.
    pub numa_nodes: u32,
    pub address: &'static str,
    /// Also its name server.
    pub gateway: &'static str,
}

/// How containerd is configured, apart from the registry.
#[derive(Clone, Copy)]
pub enum Containerd {
    /// With systemd's cgroup driver, and Debian's directory of CNI plugins.
    Recommended,
    /// With cgroupfs, and `/opt/cni/bin`, where Debian installs nothing.
    UpstreamDefaults,
    /// With the file of Debian's package, which names no registry.
    Untouched,
}

impl Machine {
    pub const SMALL: Self = Self {
        containerd: Containerd::Recommended,
        memory_mib: 2_048,
        numa_nodes: 1,
        address: GUEST_ADDRESS,
        gateway: HOST_ADDRESS,
    };

    /// QEMU's arguments for its CPUs and its memory.
    pub fn hardware(self) -> Vec<String> {
        let Self { memory_mib, numa_nodes, .. } = self;
        let mut arguments = format!("-m {memory_mib} -smp sockets={numa_nodes},cores=2");

        for node in 0..numa_nodes {
            arguments += &format!(" -object memory-backend-ram,id=memory{node},size={}M", memory_mib / numa_nodes);
            arguments += &format!(" -numa node,memdev=memory{node},cpus={}-{}", 2 * node, 2 * node + 1);
        }
        arguments.split(' ').map(str::to_owned).collect()
    }
}
