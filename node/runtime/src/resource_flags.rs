//! The flags for CPUs, memory and the kernel, and the [`Settings`] that follow from them.

use std::{fs, path::Path};

use xebec_node_core::{
    cgroup::{CpuPeriod, Policy, Version},
    cpu_policy::StaticPolicy,
    cpu_set::CpuSet,
    memory_qos::MemoryQos,
    resources,
    user_namespace::IdPool,
};

use crate::{
    dra::DynamicResources,
    error::Error,
    flags::Flags,
    go_duration::GoDuration,
    kernel,
    kubelet::{AllocationStore, Settings},
    machine::{self, Machine},
    manager_flags::{self, ManagerFlags},
};

#[derive(Clone, Debug, Default, clap::Args)]
pub struct ResourceFlags {
    /// With `static`, a Guaranteed container that requests whole CPUs has them exclusively. It needs reserved CPUs.
    #[arg(long, value_name = "POLICY", default_value = "none", value_parser = ["none", "static"])]
    pub(crate) cpu_manager_policy: String,
    /// CPUs reserved for the system, such as `0-1`, in place of the `cpu` of `--system-reserved` and `--kube-reserved`.
    #[arg(long, value_name = "CPUS")]
    pub(crate) reserved_cpus: Option<CpuSet>,
    #[command(flatten)]
    pub(crate) managers: ManagerFlags,
    /// Period over which CPU limits are enforced, from 1ms to 1s; 100ms by default.
    #[arg(long, value_name = "DURATION")]
    pub(crate) cpu_cfs_quota_period: Option<GoDuration>,
    /// Where between a container's memory request (0) and its limit (1) the kernel begins to throttle it; nowhere by
    /// default. It needs cgroup v2.
    #[arg(long, value_name = "FACTOR")]
    pub(crate) memory_throttling_factor: Option<f64>,
    /// With `TieredReservation`, the kernel never reclaims a Guaranteed pod's memory request, and that of other pods last.
    /// It needs cgroup v2.
    #[arg(long, value_name = "POLICY", default_value = "None", value_parser = ["None", "TieredReservation"])]
    pub(crate) memory_reservation_policy: String,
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

impl ResourceFlags {
    pub(crate) fn cgroup_policy(&self) -> Result<Policy, Error> {
        let cpu_period = match self.cpu_cfs_quota_period {
            Some(GoDuration(period)) => CpuPeriod::new(period)
                .ok_or_else(|| Error::flag("cpu-cfs-quota-period", "it must be between 1ms and 1s"))?,
            None => CpuPeriod::default(),
        };

        let throttling_factor = self.memory_throttling_factor;
        let is_in_range = throttling_factor.is_none_or(|factor| factor > 0.0 && factor <= 1.0);
        if !is_in_range {
            return Err(Error::flag("memory-throttling-factor", "it must be greater than 0 and at most 1"));
        }

        let protects_requests = self.memory_reservation_policy == "TieredReservation";
        Ok(Policy { cpu_period, memory_qos: MemoryQos { throttling_factor, protects_requests } })
    }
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

    let settings = manager_flags::with_managers(settings, flags, machine, Path::new("/sys"))?;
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
