//! The memory manager's `Static` policy (KEP-1769): a Guaranteed container gets its memory and huge pages from the fewest
//! NUMA nodes that have enough.
//!
//! The kernel does not say from which of a container's nodes a page comes. So the nodes of a container form a group: while
//! it exists, another container has either all of these nodes and no other, or none of them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};

use super::{NumaMask, Placement, Refusal, Topology, placement::peak, topology_manager::Demand};
use crate::{
    huge_pages::PageSize,
    resources::{self, Amounts},
};

/// The bytes of `memory` and of each `hugepages-<size>` in a resource list, under their canonical names and without zeros.
pub fn memory_amounts(list: &BTreeMap<String, Quantity>) -> Amounts {
    let amounts = list.iter().filter_map(|(name, bytes)| Some((canonical_name(name)?, resources::whole_value(bytes))));
    amounts.filter(|(_, bytes)| *bytes > 0).collect()
}

fn canonical_name(resource: &str) -> Option<String> {
    if resource == "memory" {
        Some(resource.to_owned())
    } else {
        PageSize::of_resource(resource).map(PageSize::resource)
    }
}

fn amount(amounts: &Amounts, resource: &str) -> i64 {
    amounts.get(resource).copied().unwrap_or(0)
}

fn add(sum: &mut Amounts, amounts: &Amounts) {
    for (resource, bytes) in amounts {
        sum.insert(resource.clone(), amount(sum, resource).saturating_add(*bytes));
    }
}

/// The memory of each NUMA node that pods do not get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReservedMemory(pub BTreeMap<u16, Amounts>);

impl ReservedMemory {
    /// Reads entries such as `0:memory=1Gi,hugepages-2Mi=4Mi`.
    ///
    /// # Errors
    /// An entry is malformed, or has an amount that is zero, repeated or not of memory.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        let mut reserved = BTreeMap::<u16, Amounts>::new();
        for entry in entries {
            let (id, limits) = entry.split_once(':').unwrap_or_default();
            let id: u16 = id.trim().parse().map_err(|_| format!("{entry:?} is not node:type=quantity"))?;

            for limit in limits.split(',') {
                let amounts = memory_amounts(&resources::parse_list(&[limit.trim().to_owned()])?);
                let Some((resource, bytes)) = amounts.into_iter().next() else {
                    return Err(format!("{limit:?} is not a positive amount of memory or hugepages-<size>"));
                };
                if reserved.entry(id).or_default().insert(resource.clone(), bytes).is_some() {
                    return Err(format!("{resource} of NUMA node {id} is listed twice"));
                }
            }
        }
        Ok(Self(reserved))
    }
}

/// The memory that a machine's NUMA nodes have for Guaranteed pods.
#[derive(Clone, Debug)]
pub struct MemoryPolicy {
    /// Without zeros, and so without the nodes that have no memory.
    allocatable: BTreeMap<u16, Amounts>,
}

impl MemoryPolicy {
    /// `unallocatable` lists what the Node's allocatable resources exclude. If the sum of `reserved` differed from it, the
    /// scheduler would count on memory that no NUMA node has.
    ///
    /// # Errors
    /// The sums differ or are zero, or a node lacks what is reserved on it.
    pub fn new(topology: &Topology, reserved: &ReservedMemory, unallocatable: &[Amounts]) -> Result<Self, String> {
        let mut allocatable: BTreeMap<u16, Amounts> =
            topology.nodes.iter().map(|(id, node)| (*id, node.memory.clone())).collect();
        let mut total = Amounts::new();
        for (id, amounts) in &reserved.0 {
            let own = allocatable.get_mut(id).ok_or_else(|| format!("the machine has no NUMA node {id}"))?;
            for (resource, bytes) in amounts {
                let left = amount(own, resource) - bytes;
                if left < 0 {
                    return Err(format!("NUMA node {id} has less {resource} than is reserved on it"));
                }
                own.insert(resource.clone(), left);
            }
            add(&mut total, amounts);
        }

        let mut expected = Amounts::new();
        for amounts in unallocatable {
            add(&mut expected, amounts);
        }
        check_total(&total, &expected)?;

        for amounts in allocatable.values_mut() {
            amounts.retain(|_, bytes| *bytes > 0);
        }
        allocatable.retain(|_, amounts| !amounts.is_empty());
        Ok(Self { allocatable })
    }

    /// The bytes of each resource, by NUMA node.
    pub fn allocatable(&self) -> &BTreeMap<u16, Amounts> {
        &self.allocatable
    }

    /// Whether a block that was saved lies on nodes that still have memory.
    pub(crate) fn covers(&self, block: &MemoryBlock) -> bool {
        block.nodes.within(self.nodes()) == block.nodes
    }

    fn nodes(&self) -> NumaMask {
        self.allocatable.keys().copied().collect()
    }

    fn capacity(&self, mask: NumaMask, resource: &str) -> i64 {
        self.allocatable.iter().filter(|(id, _)| mask.contains(**id)).map(|(_, own)| amount(own, resource)).sum()
    }
}

fn check_total(total: &Amounts, expected: &Amounts) -> Result<(), String> {
    for resource in total.keys().chain(expected.keys()) {
        if amount(total, resource) != amount(expected, resource) {
            let [found, wanted] = [total, expected].map(|sum| resources::binary_quantity(amount(sum, resource)).0);
            return Err(format!(
                "{found} of {resource} is reserved, but the system's and the agent's reservations and the hard eviction \
                 threshold add up to {wanted}"
            ));
        }
    }

    if amount(total, "memory") == 0 { Err("the Static policy needs reserved memory".into()) } else { Ok(()) }
}

/// The memory of one container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemoryBlock {
    /// The container's name.
    pub container: String,
    /// Its `cpuset.mems`.
    pub nodes: NumaMask,
    /// By resource.
    pub bytes: Amounts,
    /// Whether the containers after it reuse its memory.
    pub runs_to_completion: bool,
}

/// What is left for the next container of a pod.
pub(super) struct MemoryPool<'a> {
    policy: &'a MemoryPolicy,
    /// What is taken in each group of nodes.
    groups: BTreeMap<NumaMask, Amounts>,
}

impl<'a> MemoryPool<'a> {
    pub(super) fn new(policy: &'a MemoryPolicy, others: &[(&str, &Placement)]) -> Self {
        let mut groups = BTreeMap::<NumaMask, Amounts>::new();
        for (_, placement) in others {
            let masks: BTreeSet<NumaMask> = placement.memory.iter().map(|block| block.nodes).collect();
            for mask in masks {
                let blocks = placement.memory.iter().filter(|block| block.nodes == mask);
                let held = peak(blocks.map(|block| (&block.bytes, block.runs_to_completion)));
                add(groups.entry(mask).or_default(), &held);
            }
        }
        Self { policy, groups }
    }

    pub(super) fn demand<'b>(&'b self, request: &'b Amounts) -> Demand<'b> {
        Demand::new(
            self.policy.nodes(),
            |mask| request.iter().all(|(resource, bytes)| self.policy.capacity(mask, resource) >= *bytes),
            move |mask| self.fits(mask, request),
        )
    }

    /// Takes the memory from the `nodes` if it fits there, or else from the fewest on which it does.
    pub(super) fn take(
        &mut self,
        request: &Amounts,
        nodes: Option<NumaMask>,
        runs_to_completion: bool,
    ) -> Result<NumaMask, Refusal> {
        let all = self.policy.nodes();
        let found = nodes.into_iter().chain(all.subsets()).find(|mask| self.fits(*mask, request));
        let mask = found.ok_or(Refusal::Memory)?.within(all);

        let taken = self.groups.entry(mask).or_default();
        if !runs_to_completion {
            add(taken, request);
        }
        Ok(mask)
    }

    fn fits(&self, mask: NumaMask, request: &Amounts) -> bool {
        let mask = mask.within(self.policy.nodes());
        if self.groups.keys().any(|group| *group != mask && group.overlaps(mask)) {
            return false;
        }

        let taken = |resource: &str| self.groups.get(&mask).map_or(0, |taken| amount(taken, resource));
        request.iter().all(|(resource, bytes)| self.policy.capacity(mask, resource) - taken(resource) >= *bytes)
    }
}
