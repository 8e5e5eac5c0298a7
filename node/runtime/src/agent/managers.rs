//! The CPU, memory and topology managers that follow from the flags and the machine's topology.

use std::path::Path;

use xebec_node_core::{
    cpu_policy::StaticPolicy,
    resource_managers::{CpuOptions, MemoryPolicy, Topology, TopologyManager, memory_amounts},
    resources::{self, Amounts},
};

use crate::{
    error::Error,
    flags::{Flags, managers::ManagerConfig},
    kubelet::Settings,
    machine::Machine,
    topology,
};

/// Adds the managers for the machine that `sysfs` describes.
pub(super) fn with_managers(
    mut settings: Settings,
    flags: &Flags,
    machine: &Machine,
    sysfs: &Path,
) -> Result<Settings, Error> {
    let config = ManagerConfig::parse(&flags.resources)?;
    let topology =
        read_topology(&config, sysfs).map_err(|error| Error::io("failed to read the machine's topology", error))?;

    if let Some(options) = config.cpus {
        settings.cpu_policy = Some(cpu_policy(flags, machine, &topology, options)?);
    }
    if let Some(reserved) = &config.memory {
        let policy = MemoryPolicy::new(&topology, reserved, &unallocatable_memory(flags, machine)?);
        settings.memory_policy = Some(policy.map_err(|reason| Error::flag("reserved-memory", reason))?);
    }
    if let Some((policy, scope, options)) = config.topology {
        let manager = TopologyManager::new(policy, scope, options, &topology);
        settings.topology_manager = Some(manager.map_err(|reason| Error::flag("topology-manager-policy", reason))?);
    }
    Ok(settings)
}

/// Reads only what a manager needs, so that a node without one starts on any machine.
fn read_topology(config: &ManagerConfig, sysfs: &Path) -> std::io::Result<Topology> {
    let mut found = if config.cpus.is_some() { topology::cpus(sysfs)? } else { Topology::default() };

    let distributes = config.cpus.is_some_and(|options| options.distribute_across_numa);
    if distributes || config.memory.is_some() || config.topology.is_some() {
        found.nodes = topology::numa_nodes(sysfs)?;
    }
    Ok(found)
}

fn cpu_policy(
    flags: &Flags,
    machine: &Machine,
    topology: &Topology,
    options: CpuOptions,
) -> Result<StaticPolicy, Error> {
    let reserved = flags.resources.reserved_cpus.clone().unwrap_or_default();
    let mut policy = StaticPolicy::on(topology, reserved.clone(), options);
    if !reserved.without(&policy.all()).is_empty() {
        return Err(Error::flag("reserved-cpus", format!("the machine has only the CPUs {}", policy.all())));
    }

    if reserved.is_empty() {
        let milli =
            resources::milli_value(&machine.capacity["cpu"]) - resources::milli_value(&machine.allocatable["cpu"]);
        let count = usize::try_from(milli).unwrap_or(0).div_ceil(1000);
        // Without a reserved CPU, the other containers could be left with none.
        if count == 0 {
            return Err(Error::flag("cpu-manager-policy", "static needs --reserved-cpus, or cpu in --system-reserved"));
        }
        policy.reserve(count).map_err(|error| Error::flag("system-reserved", error))?;
    }
    Ok(policy)
}

/// The two reservations, and the hard eviction threshold.
fn unallocatable_memory(flags: &Flags, machine: &Machine) -> Result<[Amounts; 3], Error> {
    let reserved = |flag: &'static str, pairs: &[String]| {
        resources::parse_list(pairs).map(|list| memory_amounts(&list)).map_err(|reason| Error::flag(flag, reason))
    };

    let capacity = resources::whole_value(&machine.capacity["memory"]).unsigned_abs();
    let threshold = flags.eviction_hard.main_thresholds().memory_available.amount(capacity);
    Ok([
        reserved("system-reserved", &flags.system_reserved)?,
        reserved("kube-reserved", &flags.kube_reserved)?,
        Amounts::from([("memory".to_owned(), i64::try_from(threshold).unwrap_or(i64::MAX))]),
    ])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{flags::tests::parse, hollow::HollowRuntime, objects::NoObjects, volumes::HollowVolumes};

    fn settings(words: &str) -> Result<Settings, Error> {
        let flags = parse(words);
        let runtime = Arc::new(HollowRuntime::default());
        let address = [192, 0, 2, 1].into();
        let plain =
            Settings::new("n".into(), address, "/n".into(), runtime, Arc::new(HollowVolumes), Arc::new(NoObjects));
        with_managers(
            plain,
            &flags,
            &Machine::measure(&flags.capacity_options()).unwrap(),
            topology::tests::two_nodes().path(),
        )
    }

    #[test]
    fn the_flags_turn_each_manager_on() {
        let are_on = |settings: &Settings| {
            [settings.cpu_policy.is_some(), settings.memory_policy.is_some(), settings.topology_manager.is_some()]
        };
        let all = "--cpu-manager-policy=static --reserved-cpus=0 --topology-manager-policy=restricted \
            --memory-manager-policy=Static --system-reserved=memory=1Gi --reserved-memory=0:memory=1Gi;2:memory=100Mi";

        assert_eq!(are_on(&settings("").unwrap()), [false; 3]);
        assert_eq!(are_on(&settings(all).unwrap()), [true; 3]);
    }

    #[test]
    fn an_option_without_its_manager_and_a_wrong_reservation_are_named() {
        for (words, expected) in [
            ("--cpu-manager-policy-options=full-pcpus-only=true", "it needs --cpu-manager-policy=static"),
            ("--reserved-memory=0:memory=1Gi", "it needs --memory-manager-policy=Static"),
            ("--memory-manager-policy=Static --reserved-memory=0:memory=1Gi", "add up to 100Mi"),
        ] {
            let error = settings(words).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
