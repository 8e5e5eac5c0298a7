//! A machine's CPUs and memory, and how they are connected.

use std::collections::{BTreeMap, BTreeSet};

use crate::{cpu_set::CpuSet, resources::Amounts};

/// The online CPUs in their groups, and the NUMA nodes.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// The hardware threads of each physical core.
    pub cores: BTreeSet<CpuSet>,
    /// The CPUs of each socket.
    pub sockets: BTreeSet<CpuSet>,
    /// The CPUs that share each level 3 cache, which upstream calls the uncore cache.
    pub caches: BTreeSet<CpuSet>,
    /// By ID.
    pub nodes: BTreeMap<u16, NumaNode>,
}

/// A NUMA node. It may lack CPUs or memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NumaNode {
    /// Its online CPUs.
    pub cpus: CpuSet,
    /// Bytes of each `hugepages-<size>`, and of `memory` without those.
    pub memory: Amounts,
    /// The relative cost of an access to each node's memory, by that node's ID.
    pub distances: BTreeMap<u16, u32>,
}
