//! The CPU manager's static policy (KEP-3570): a Guaranteed container that requests whole CPUs has them exclusively, and all
//! other containers share the rest.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    cpu_set::CpuSet,
    resource_managers::{CpuOptions, Topology},
};

/// A machine's CPUs, and those that no container gets exclusively.
#[derive(Clone, Debug)]
pub struct StaticPolicy {
    /// The hardware threads of each physical core.
    cores: Vec<CpuSet>,
    sockets: Vec<CpuSet>,
    caches: Vec<CpuSet>,
    /// The CPUs of each NUMA node.
    pub(crate) nodes: BTreeMap<u16, CpuSet>,
    reserved: CpuSet,
    pub(crate) options: CpuOptions,
}

/// Too few CPUs are free.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("not enough cpus available to satisfy request: requested={requested}, available={available}")]
pub struct NotEnoughCpus {
    requested: usize,
    available: usize,
}

impl StaticPolicy {
    /// A policy for a machine with these CPUs in each core and in each socket.
    pub fn new(cores: BTreeSet<CpuSet>, sockets: BTreeSet<CpuSet>, reserved: CpuSet) -> Self {
        Self::on(&Topology { cores, sockets, ..Topology::default() }, reserved, CpuOptions::default())
    }

    /// A policy with options, for a machine with this topology.
    pub fn on(topology: &Topology, reserved: CpuSet, options: CpuOptions) -> Self {
        let mut cores: Vec<CpuSet> = topology.cores.iter().cloned().collect();
        // On a hybrid processor, cores with one thread could otherwise leave a remainder that splits a larger core.
        if options.whole_cores_only {
            cores.sort_by_key(|core| Reverse(core.len()));
        }

        Self {
            cores,
            sockets: topology.sockets.iter().cloned().collect(),
            caches: topology.caches.iter().cloned().collect(),
            nodes: topology.nodes.iter().map(|(id, node)| (*id, node.cpus.clone())).collect(),
            reserved,
            options,
        }
    }

    /// Reserves `count` CPUs, from the first cores.
    ///
    /// # Errors
    /// The machine has fewer.
    pub fn reserve(&mut self, count: usize) -> Result<(), NotEnoughCpus> {
        self.reserved = self.take(&self.all(), count)?;
        Ok(())
    }

    /// All CPUs of the machine.
    pub fn all(&self) -> CpuSet {
        self.cores.iter().flat_map(CpuSet::iter).collect()
    }

    /// The CPUs that can be assigned.
    pub fn allocatable(&self) -> CpuSet {
        self.all().without(&self.reserved)
    }

    /// The CPUs of the containers that have none of their own. A strict reservation yields if no others are left: to the
    /// runtime, an empty set means all CPUs.
    pub fn shared(&self, taken: &CpuSet) -> CpuSet {
        let unreserved = self.allocatable().without(taken);
        if self.options.strict_reservation && !unreserved.is_empty() { unreserved } else { self.all().without(taken) }
    }

    /// The CPUs that the next container can get.
    pub(crate) fn free(&self, taken: &CpuSet) -> CpuSet {
        let free = self.allocatable().without(taken);
        if self.options.whole_cores_only { whole_groups(&self.cores, &free, usize::MAX) } else { free }
    }

    /// The number of CPUs of which a container gets a multiple.
    pub(crate) fn unit(&self) -> usize {
        if self.options.whole_cores_only { self.cores.iter().map(CpuSet::len).fold(1, usize::max) } else { 1 }
    }

    /// Picks from the fullest socket that has enough, unless an option says otherwise.
    pub(crate) fn take(&self, free: &CpuSet, count: usize) -> Result<CpuSet, NotEnoughCpus> {
        if free.len() < count {
            return Err(NotEnoughCpus { requested: count, available: free.len() });
        }
        if self.options.distribute_across_numa
            && let Some(cpus) = self.distribute(free, count)
        {
            return Ok(cpus);
        }

        let free = fullest_group(&self.sockets, free, count);
        if !self.options.align_by_cache {
            return Ok(self.pack(&free, count));
        }

        let whole_caches = whole_groups(&self.caches, &free, count);
        let rest = count - whole_caches.len();
        let cache = fullest_group(&self.caches, &free.without(&whole_caches), rest);
        Ok(whole_caches.with(&self.pack(&cache, rest)))
    }

    /// Picks whole cores first, then threads of cores that are split already.
    fn pack(&self, free: &CpuSet, count: usize) -> CpuSet {
        let picked = whole_groups(&self.cores, free, count);

        let mut rest: Vec<CpuSet> = self.cores.iter().map(|core| core.within(free).without(&picked)).collect();
        rest.sort_by_key(CpuSet::len);
        picked.iter().chain(rest.iter().flat_map(CpuSet::iter)).take(count).collect()
    }

    /// Picks equal shares from as few NUMA nodes as possible, the emptiest ones. `None` if no nodes have such shares.
    fn distribute(&self, free: &CpuSet, count: usize) -> Option<CpuSet> {
        let unit = self.unit();
        if !count.is_multiple_of(unit) {
            return None;
        }

        let mut nodes: Vec<CpuSet> = self.nodes.values().map(|cpus| cpus.within(free)).collect();
        nodes.sort_by_key(|cpus| Reverse(cpus.len()));

        let units = count / unit;
        let share = |width: usize, index: usize| (units / width + usize::from(index < units % width)) * unit;
        let has_shares = |width: usize| (0..width).all(|index| share(width, index) <= nodes[index].len());
        let width = (1..=nodes.len()).find(|width| has_shares(*width))?;

        let shares = (0..width).map(|index| self.pack(&nodes[index], share(width, index)));
        Some(shares.fold(CpuSet::default(), |all, cpus| all.with(&cpus)))
    }
}

/// The free CPUs of the group that has the fewest but enough; all free ones if no group has enough.
fn fullest_group(groups: &[CpuSet], free: &CpuSet, count: usize) -> CpuSet {
    let sufficient = groups.iter().map(|group| group.within(free)).filter(|group| group.len() >= count);
    sufficient.min_by_key(CpuSet::len).unwrap_or_else(|| free.clone())
}

/// Groups that are entirely free, with at most `count_max` CPUs in all.
fn whole_groups(groups: &[CpuSet], free: &CpuSet, count_max: usize) -> CpuSet {
    let mut picked = CpuSet::default();
    for group in groups {
        if group.without(free).is_empty() && picked.len() + group.len() <= count_max {
            picked = picked.with(group);
        }
    }
    picked
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::resource_managers::{Managers, Refusal};

    fn assign(init: &[&str], regular: &[&str], taken: &str) -> Result<Vec<String>, Refusal> {
        let sets = |text: &str| text.split(' ').map(|set| set.parse().unwrap()).collect();
        let mut policy = StaticPolicy::new(sets("0,4 1,5 2,6 3,7"), sets("0-1,4-5 2-3,6-7"), CpuSet::default());
        policy.reserve(1).unwrap();

        let containers = |prefix: &str, cpus: &[&str]| -> Vec<Value> {
            let container = |(index, cpu)| {
                let amounts = json!({"cpu": cpu, "memory": "1Mi"});
                json!({"name": format!("{prefix}{index}"), "resources": {"requests": amounts, "limits": amounts}})
            };
            cpus.iter().enumerate().map(container).collect()
        };
        let spec = json!({"initContainers": containers("a", init), "containers": containers("b", regular)});
        let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let managers = Managers { cpus: Some(&policy), ..Managers::default() };
        let (cpus, _) = managers.place(&pod, &taken.parse().unwrap(), &[])?;
        Ok(cpus.values().map(ToString::to_string).collect())
    }

    #[test]
    fn cores_and_sockets_are_split_only_where_needed() {
        assert_eq!(assign(&[], &["1", "2", "1500m"], "").unwrap(), ["4", "1,5"]);
        assert_eq!(assign(&[], &["4"], "").unwrap(), ["2-3,6-7"]);
        assert_eq!(assign(&[], &["2"], "1-6"), Err(Refusal::Cpus(NotEnoughCpus { requested: 2, available: 1 })));
    }

    #[test]
    fn the_cpus_of_an_init_container_are_reused_once() {
        assert_eq!(assign(&["2"], &["1", "2"], "2-3,6-7").unwrap(), ["1,5", "1", "4-5"]);
    }
}
