//! The flags for CPUs, swap and the kernel, and the [`Settings`] that follow from them.

use std::{fs, path::Path};

use xebec_node_core::{cgroup::Version, cpu_policy::StaticPolicy, cpu_set::CpuSet, resources, user_namespace::IdPool};

use crate::{
    Error,
    dra::DynamicResources,
    internal::{Flags, Settings},
    kernel,
    kubelet::AllocationStore,
    machine::{self, Machine},
};

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ResourceFlags {
    /// With `static`, a Guaranteed container that requests whole CPUs has them exclusively. It needs reserved CPUs.
    #[arg(long, value_name = "POLICY", default_value = "none", value_parser = ["none", "static"])]
    pub(crate) cpu_manager_policy: String,
    /// CPUs reserved for the system, such as `0-1`, in place of the `cpu` of `--system-reserved` and `--kube-reserved`.
    #[arg(long, value_name = "CPUS")]
    pub(crate) reserved_cpus: Option<CpuSet>,
    /// With `LimitedSwap`, Burstable containers may swap in proportion to their memory request. It needs cgroup v2.
    #[arg(long, value_name = "BEHAVIOR", default_value = "NoSwap", value_parser = ["NoSwap", "LimitedSwap"])]
    pub(crate) memory_swap_behavior: String,
    /// Do not start on a machine that has swap.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) fail_swap_on: Option<bool>,
    /// On cgroup v2, let the OOM killer kill one process instead of its whole container.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) single_process_oom_kill: Option<bool>,
    /// Do not start if a kernel tunable differs from what pods expect, instead of setting it.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) protect_kernel_defaults: Option<bool>,
    /// Give containers without a seccomp profile the runtime's default one.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) seccomp_default: Option<bool>,
}

/// Inspects and tunes a real node's machine, and adds what it finds.
pub(crate) fn with_host(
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
    if own.fail_swap_on == Some(true) && machine::swap_bytes() > 0 {
        return Err(Error::flag("fail-swap-on", "the machine has swap; turn it off with swapoff"));
    }
    kernel::tune(Path::new("/proc/sys"), own.protect_kernel_defaults == Some(true))
        .map_err(|error| Error::flag("protect-kernel-defaults", error))?;

    let cpu_policy = cpu_policy(own, machine)?;
    let allocatable = cpu_policy.as_ref().map(StaticPolicy::allocatable).unwrap_or_default();
    let allocations = AllocationStore::open(&flags.data_dir)
        .and_then(|store| store.update(|all| all.restrict_cpus(&allocatable)).map(|()| store))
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
        cpu_policy,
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

fn cpu_policy(flags: &ResourceFlags, machine: &Machine) -> Result<Option<StaticPolicy>, Error> {
    if flags.cpu_manager_policy != "static" {
        return Ok(None);
    }
    let groups = |list| kernel::cpu_groups(list).map_err(|error| Error::io("failed to read the CPU topology", error));
    let reserved = flags.reserved_cpus.clone().unwrap_or_default();
    let mut policy =
        StaticPolicy::new(groups("thread_siblings_list")?, groups("core_siblings_list")?, reserved.clone());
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
    Ok(Some(policy))
}
