//! The CPU, memory and topology managers: which CPUs, NUMA nodes and devices a pod's containers get.
//!
//! A pod is placed once, as a whole, and keeps its placement until it ends. For each container, or once for the pod, every
//! resource states a demand: the sets of NUMA nodes on which it fits. The topology manager picks one set that meets all
//! demands, and each resource is then taken from it. Upstream merges lists of hints to the same effect.

mod cpus;
mod devices;
mod mask;
mod memory;
mod options;
mod placement;
#[cfg(test)]
mod tests;
mod topology;
mod topology_manager;

pub use self::{
    devices::{DeviceNodes, Devices},
    mask::NumaMask,
    memory::{MemoryBlock, MemoryPolicy, ReservedMemory, memory_amounts},
    options::{CpuOptions, TopologyOptions},
    placement::{Managers, Placement, Refusal},
    topology::{NumaNode, Topology},
    topology_manager::{Scope, TopologyManager, TopologyPolicy},
};
