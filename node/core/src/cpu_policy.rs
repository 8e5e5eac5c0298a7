//! The CPU manager's static policy (KEP-3570): a Guaranteed container that requests whole CPUs has them exclusively, and all
//! other containers share the rest.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod};
use xebec_api::typed::enums::QosClass;

use crate::{cpu_set::CpuSet, pod, resources};

/// A machine's CPUs, and those that no container gets exclusively.
#[derive(Clone, Debug)]
pub struct StaticPolicy {
    /// The hardware threads of each physical core.
    cores: BTreeSet<CpuSet>,
    sockets: BTreeSet<CpuSet>,
    reserved: CpuSet,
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
        Self { cores, sockets, reserved }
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

    /// The exclusive CPUs of a pod, by container name.
    pub(crate) fn assign(&self, pod: &Pod, taken: &CpuSet) -> Result<BTreeMap<String, CpuSet>, NotEnoughCpus> {
        let mut assigned = BTreeMap::new();
        if !QosClass::Guaranteed.is(pod::qos_class(pod)) || pod::spec(pod).resources.is_some() {
            return Ok(assigned);
        }

        let mut free = self.allocatable().without(taken);
        // The CPUs of init containers, which have exited when the next container starts.
        let mut reusable = CpuSet::default();
        for container in pod::containers(pod) {
            let Some(count) = whole_cpus(container) else { continue };
            let reused = self.take(&reusable, count.min(reusable.len()))?;
            let cpus = self.take(&free, count - reused.len())?.with(&reused);

            free = free.without(&cpus);
            reusable =
                if pod::runs_to_completion(pod, container) { reusable.with(&cpus) } else { reusable.without(&cpus) };
            assigned.insert(container.name.clone(), cpus);
        }
        Ok(assigned)
    }

    /// Picks from the fullest socket that has enough: whole cores first, then threads of cores that are split already.
    fn take(&self, free: &CpuSet, count: usize) -> Result<CpuSet, NotEnoughCpus> {
        if free.len() < count {
            return Err(NotEnoughCpus { requested: count, available: free.len() });
        }
        let sockets = self.sockets.iter().map(|socket| socket.within(free));
        let free =
            sockets.filter(|socket| socket.len() >= count).min_by_key(CpuSet::len).unwrap_or_else(|| free.clone());

        let mut picked = CpuSet::default();
        for core in &self.cores {
            if core.without(&free).is_empty() && picked.len() + core.len() <= count {
                picked = picked.with(core);
            }
        }

        let mut rest: Vec<CpuSet> = self.cores.iter().map(|core| core.within(&free).without(&picked)).collect();
        rest.sort_by_key(CpuSet::len);
        Ok(picked.iter().chain(rest.iter().flat_map(CpuSet::iter)).take(count).collect())
    }
}

fn whole_cpus(container: &Container) -> Option<usize> {
    let milli = usize::try_from(resources::milli_value(resources::own_limit(&container.resources, "cpu")?)).ok()?;
    milli.is_multiple_of(1000).then_some(milli / 1000)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn assign(init: &[&str], regular: &[&str], taken: &str) -> Result<Vec<String>, NotEnoughCpus> {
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
        Ok(policy.assign(&pod, &taken.parse().unwrap())?.values().map(ToString::to_string).collect())
    }

    #[test]
    fn cores_and_sockets_are_split_only_where_needed() {
        assert_eq!(assign(&[], &["1", "2", "1500m"], "").unwrap(), ["4", "1,5"]);
        assert_eq!(assign(&[], &["4"], "").unwrap(), ["2-3,6-7"]);
        assert_eq!(assign(&[], &["2"], "1-6"), Err(NotEnoughCpus { requested: 2, available: 1 }));
    }

    #[test]
    fn the_cpus_of_an_init_container_are_reused_once() {
        assert_eq!(assign(&["2"], &["1", "2"], "2-3,6-7").unwrap(), ["1,5", "1", "4-5"]);
    }
}
