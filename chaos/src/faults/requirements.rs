//! The requirements of faults, and which of them this machine meets.

use nix::unistd::geteuid;
use xebec_cluster::ClusterSpec;

use super::{clock, limits};
use crate::{delay, stores::Program};
use xebec_machine::shell;

/// A requirement of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Processes that were started by the run.
    Processes,
    /// Members with a network namespace each.
    Networks,
    /// Members whose data lie on a [`xebec_chaos_disk::Disk`] each.
    Disks,
    /// A wall clock of its own for each member.
    Clocks,
    /// Networks of their own, and a kernel that queues packets for us.
    Queues,
    /// Memory cgroups.
    Cgroups,
    /// Another build to upgrade to.
    Builds,
    /// Members that are stores and nothing else, with their data where the run put them.
    Store,
    /// Members of our own store, which can do what etcd cannot.
    Ours,
    /// Masters, whose scheduler and controllers elect leaders of their own.
    ControlPlane,
    /// Worker hosts, of which one can be lost.
    Nodes,
    /// Worker hosts that run containers.
    Containers,
    /// A wall clock of its own for each worker host.
    NodeClocks,
}

impl Requirement {
    /// An explanation for the user when the requirement is not met.
    pub fn sentence(self) -> &'static str {
        match self {
            Self::Processes => "needs members that the run started: omit --endpoints",
            Self::Networks => "needs a network for each member: run as root",
            Self::Disks => "needs a disk of its own for each member: /dev/fuse, and root or the Debian package fuse3",
            Self::Clocks => "needs members that read the time through glibc, on x86_64 or aarch64; etcd bypasses glibc",
            Self::Queues => "needs root, iptables, and a kernel with nfnetlink_queue",
            Self::Cgroups => "needs root and cgroups that limit memory",
            Self::Builds => "needs another build: --upgrade-to",
            Self::Store => "needs a store that the run started: omit --endpoints, --hollow and --reference",
            Self::Ours => {
                "needs members of xebec store that the run started: omit --etcd (etcd does not reload its CAs, and restores with etcdutl)"
            }
            Self::Nodes => "needs worker hosts that the run started: --hollow or --reference, as root",
            Self::NodeClocks => "needs worker hosts that the run started, as root, and glibc on x86_64 or aarch64",
            Self::Containers => "needs worker hosts with containers: --reference",
            Self::ControlPlane => "needs a control plane that the run started: --hollow or --reference",
        }
    }
}

/// The requirements that are met for a control plane started on this machine.
pub fn plane_capabilities(spec: &ClusterSpec) -> Vec<Requirement> {
    let mut available = vec![Requirement::Processes, Requirement::ControlPlane];

    if spec.has_hosts() {
        available.extend([Requirement::Networks, Requirement::Nodes]);
        if delay::is_possible() {
            available.push(Requirement::Queues);
        }
    }
    if clock::turns(&spec.binary) {
        available.push(Requirement::Clocks);
        if spec.has_hosts() {
            available.push(Requirement::NodeClocks);
        }
    }
    if limits::can_limit_memory() {
        available.push(Requirement::Cgroups);
    }
    if can_mount_disks() {
        available.push(Requirement::Disks);
    }
    if spec.has_containers() {
        available.push(Requirement::Containers);
    }

    available
}

/// The requirements that are met for a store started on this machine.
pub fn store_capabilities(program: &Program, has_upgrade: bool) -> Vec<Requirement> {
    let root = geteuid().is_root();
    let mut available = vec![Requirement::Processes, Requirement::Store];

    if root {
        available.push(Requirement::Networks);
    }
    if can_mount_disks() {
        available.push(Requirement::Disks);
    }
    if matches!(program, Program::Xebec(_)) {
        available.push(Requirement::Ours);
    }
    if matches!(program, Program::Xebec(binary) if clock::turns(binary)) {
        available.push(Requirement::Clocks);
    }
    if root && delay::is_possible() {
        available.push(Requirement::Queues);
    }
    if limits::can_limit_memory() {
        available.push(Requirement::Cgroups);
    }
    if has_upgrade {
        available.push(Requirement::Builds);
    }

    available
}

fn can_mount_disks() -> bool {
    std::path::Path::new("/dev/fuse").exists()
        && (geteuid().is_root() || shell::succeeds("fusermount3", &["--version"]))
}
