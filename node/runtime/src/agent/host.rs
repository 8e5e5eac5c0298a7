//! The settings that a real node's kubelet gets from its machine: kernel features, resource managers and saved allocations.

use std::{fs, path::Path};

use xebec_node_core::{cgroup::Version, cpu_policy::StaticPolicy, resources, user_namespace::IdPool};

use super::managers;
use crate::{
    dra::DynamicResources,
    error::Error,
    flags::Flags,
    kernel,
    kubelet::{AllocationStore, Settings},
    machine::{self, Machine},
};

/// Inspects and tunes a real node's machine, and adds what it finds.
pub(super) fn with_host(
    settings: Settings,
    flags: &Flags,
    machine: &Machine,
    client: &kube::Client,
) -> Result<Settings, Error> {
    let own = &flags.resources;
    let cgroups = Path::new("/sys/fs/cgroup");
    let is_cgroup_v2 = kernel::cgroup_version(cgroups) == Version::V2;
    let has_swap_accounting = kernel::has_swap_accounting(cgroups);

    let may_swap = own.memory_swap_behavior == "LimitedSwap";
    if may_swap && !(is_cgroup_v2 && has_swap_accounting) {
        return Err(Error::flag("memory-swap-behavior", "LimitedSwap needs cgroup v2 with swap accounting"));
    }
    let cgroup_policy = own.cgroup_policy()?;
    if cgroup_policy.memory_qos.is_on() && !is_cgroup_v2 {
        let is_throttling = own.memory_throttling_factor.is_some();
        let flag = if is_throttling { "memory-throttling-factor" } else { "memory-reservation-policy" };
        return Err(Error::flag(flag, "it needs cgroup v2"));
    }
    if own.fail_swap_on == Some(true) && machine::swap_bytes() > 0 {
        return Err(Error::flag("fail-swap-on", "the machine has swap; turn it off with swapoff"));
    }
    kernel::tune(Path::new("/proc/sys"), own.protect_kernel_defaults == Some(true))
        .map_err(|error| Error::flag("protect-kernel-defaults", error))?;

    let settings = managers::with_managers(settings, flags, machine, Path::new("/sys"))?;
    let allocations = load_allocations(&settings, &flags.data_dir)
        .map_err(|error| Error::io("failed to load the pods' allocations", error))?;

    let [users, groups] = ["/etc/subuid", "/etc/subgid"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let id_pool = IdPool::from_subordinate_ids(&users, &groups)
        .map_err(|error| Error::io("user namespaces", std::io::Error::other(error)))?;

    let dynamic_resources = DynamicResources::open(&flags.data_dir, client.clone())
        .map_err(|error| Error::io("failed to load the prepared claims", error))?;

    Ok(Settings {
        dynamic_resources: Some(dynamic_resources.into()),
        kubelet_dir: Some(flags.kubelet_dir.clone()),
        allocatable: resources::amounts(&machine.allocatable),
        secondary_ip: flags.secondary.node_ip,
        allocations,
        cgroup_policy,
        id_pool,
        huge_page_sizes: kernel::huge_pages().into_keys().collect(),
        is_cgroup_v2,
        swap_bytes: has_swap_accounting.then(|| if may_swap { machine::swap_bytes() } else { 0 }),
        single_process_oom_kill: own.single_process_oom_kill == Some(true),
        seccomp_default: own.seccomp_default == Some(true),
        masked_paths: kernel::thermal_throttle_dirs(),
        ..settings
    })
}

/// The saved allocations, without what the managers' policies no longer have.
fn load_allocations(settings: &Settings, data_dir: &Path) -> std::io::Result<AllocationStore> {
    let allocatable = settings.cpu_policy.as_ref().map(StaticPolicy::allocatable).unwrap_or_default();
    let store = AllocationStore::open(data_dir)?;
    store.update(|all| {
        all.restrict_cpus(&allocatable);
        all.restrict_memory(settings.memory_policy.as_ref());
    })?;
    Ok(store)
}
