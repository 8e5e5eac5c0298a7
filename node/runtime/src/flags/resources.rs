//! The flags for CPUs, memory, disk space and the kernel.

use std::time::Duration;

use xebec_node_core::{
    cgroup::{CpuPeriod, Policy},
    cpu_set::CpuSet,
    memory_qos::MemoryQos,
};

use super::managers::ManagerFlags;
use crate::{error::Error, go_duration::GoDuration};

const DELETED_VOLUME_RETENTION: Duration = Duration::from_hours(7 * 24);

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
    /// How long the data of a deleted local volume is kept, while the disk has space; 168h by default. 0 erases it at once.
    #[arg(long, value_name = "DURATION")]
    pub(crate) deleted_volume_retention: Option<GoDuration>,
}

impl ResourceFlags {
    pub(crate) fn deleted_volume_retention(&self) -> Duration {
        self.deleted_volume_retention.map_or(DELETED_VOLUME_RETENTION, |GoDuration(retention)| retention)
    }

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
