//! The topology manager (KEP-693): chooses the NUMA nodes from which all resources of a container, or of a pod, come.

use std::collections::BTreeMap;

use super::{NumaMask, Refusal, Topology, TopologyOptions};

/// What happens to a pod whose resources cannot be aligned. The policy `none` has no manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopologyPolicy {
    /// It runs, on as few nodes as possible.
    BestEffort,
    /// It is rejected unless each resource comes from as few nodes as it would on an idle machine, and all from the same.
    Restricted,
    /// It is rejected unless all resources come from one node.
    SingleNumaNode,
}

/// What is aligned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Each container by itself.
    Container,
    /// All containers of a pod together.
    Pod,
}

/// A request for one resource, in terms of NUMA nodes.
pub(super) struct Demand<'a> {
    /// The nodes that have the resource.
    nodes: NumaMask,
    /// The fewest nodes that would do on an idle machine.
    width_min: Option<u32>,
    /// Whether enough is free on a set of nodes.
    fits: Box<dyn Fn(NumaMask) -> bool + 'a>,
}

impl<'a> Demand<'a> {
    pub(super) fn new(
        nodes: NumaMask,
        fits_when_idle: impl Fn(NumaMask) -> bool,
        fits: impl Fn(NumaMask) -> bool + 'a,
    ) -> Self {
        let width_min = nodes.subsets().find(|mask| fits_when_idle(*mask)).map(NumaMask::width);
        Self { nodes, width_min, fits: Box::new(fits) }
    }
}

/// A policy on one machine.
#[derive(Clone, Debug)]
pub struct TopologyManager {
    pub(super) policy: TopologyPolicy,
    pub(super) scope: Scope,
    /// From each node to each; `None` unless the closest nodes are preferred.
    distances: Option<BTreeMap<(u16, u16), u32>>,
}

impl TopologyManager {
    /// A manager for the NUMA nodes of `topology`.
    ///
    /// # Errors
    /// The machine has more nodes than the options allow.
    pub fn new(
        policy: TopologyPolicy,
        scope: Scope,
        options: TopologyOptions,
        topology: &Topology,
    ) -> Result<Self, String> {
        let count = topology.nodes.len();
        if count > options.numa_nodes_max {
            return Err(format!("the machine has {count} NUMA nodes; set the option max-allowable-numa-nodes={count}"));
        }

        let mut distances = BTreeMap::new();
        for (from, node) in &topology.nodes {
            distances.extend(node.distances.iter().map(|(to, distance)| ((*from, *to), *distance)));
        }
        Ok(Self { policy, scope, distances: options.prefer_closest.then_some(distances) })
    }

    /// The nodes that meet all demands; `None` if the resources may come from any.
    pub(super) fn align(&self, demands: &[Demand<'_>]) -> Result<Option<NumaMask>, Refusal> {
        if demands.is_empty() {
            return Ok(None);
        }

        let best = self.best(demands);
        let width = best.map(NumaMask::width);
        let is_preferred = width.is_some() && demands.iter().all(|demand| demand.width_min == width);
        let is_admitted = match self.policy {
            TopologyPolicy::BestEffort => true,
            TopologyPolicy::Restricted => is_preferred,
            TopologyPolicy::SingleNumaNode => width == Some(1),
        };
        if is_admitted { Ok(best) } else { Err(Refusal::TopologyAffinity) }
    }

    /// The fewest nodes on which everything fits.
    fn best(&self, demands: &[Demand<'_>]) -> Option<NumaMask> {
        let nodes = demands.iter().map(|demand| demand.nodes).fold(NumaMask::default(), NumaMask::with);
        let fits = |mask: NumaMask| demands.iter().all(|demand| (demand.fits)(mask));

        let mut subsets = nodes.subsets();
        let first = subsets.find(|mask| fits(*mask))?;
        let Some(distances) = &self.distances else { return Some(first) };

        let others = subsets.take_while(|mask| mask.width() == first.width()).filter(|mask| fits(*mask));
        [first].into_iter().chain(others).min_by_key(|mask| total_distance(distances, *mask))
    }
}

fn total_distance(distances: &BTreeMap<(u16, u16), u32>, mask: NumaMask) -> u64 {
    let pairs = mask.ids().flat_map(|from| mask.ids().map(move |to| (from, to)));
    pairs.filter_map(|pair| distances.get(&pair)).map(|distance| u64::from(*distance)).sum()
}
