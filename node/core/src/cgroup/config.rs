//! What the node's configuration adds to the limits of a cgroup, and how a cgroup's settings are written.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};

use super::{Limits, Version};
use crate::{
    memory_qos::{MemoryControls, MemoryQos, SYSTEMD_NAMES},
    resources::{self, CPU_PERIOD_MICROS, Cgroup},
};

/// The kernel accepts no smaller quota.
const CPU_QUOTA_MICROS_MIN: i64 = 1_000;

/// The period over which a CPU limit is enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuPeriod(i64);

impl Default for CpuPeriod {
    fn default() -> Self {
        Self(CPU_PERIOD_MICROS)
    }
}

impl CpuPeriod {
    /// `None` outside the kernel's range, from 1 ms to 1 s.
    pub fn new(period: Duration) -> Option<Self> {
        let is_valid = (Duration::from_millis(1)..=Duration::from_secs(1)).contains(&period);
        is_valid.then_some(Self(i64::try_from(period.as_micros()).ok()?))
    }

    /// Its length in microseconds.
    pub fn micros(self) -> i64 {
        self.0
    }

    /// The quota for a limit in thousandths of a CPU.
    pub fn quota_micros(self, milli: i64) -> i64 {
        (milli.saturating_mul(self.0) / 1000).max(CPU_QUOTA_MICROS_MIN)
    }
}

/// How a node turns requests and limits into cgroup settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    /// Of all quotas.
    pub cpu_period: CpuPeriod,
    /// Off by default.
    pub memory_qos: MemoryQos,
}

impl Policy {
    /// [`Limits::of_pod`], with the quota for this policy's period.
    pub fn pod_limits(self, pod: &Pod, pids: Option<i64>) -> Limits {
        let mut limits = Limits::of_pod(pod, pids);
        if limits.cpu_quota_micros.is_some() {
            limits.cpu_quota_micros = resources::pod_limit(pod, "cpu").map(|milli| self.cpu_period.quota_micros(milli));
        }
        limits
    }

    /// [`resources::cgroup`], with the quota for this policy's period.
    pub fn container(self, pod: &Pod, container: &Container, machine_memory_bytes: i64) -> Cgroup {
        let mut cgroup = resources::cgroup(pod, container, machine_memory_bytes);
        if let Some(limit) = resources::container_limit(pod, container, "cpu") {
            cgroup.cpu_quota_micros = self.cpu_period.quota_micros(resources::milli_value(limit));
        }
        cgroup
    }
}

/// All settings of a cgroup that the agent owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Its quota is for [`Self::cpu_period`].
    pub limits: Limits,
    /// On cgroup v1 it is not among [`Self::files`], because a change takes several writes.
    pub cpu_period: CpuPeriod,
    /// Only cgroup v2 has these.
    pub memory: MemoryControls,
}

impl From<Limits> for Config {
    fn from(limits: Limits) -> Self {
        Self { limits, cpu_period: CpuPeriod::default(), memory: MemoryControls::default() }
    }
}

impl Config {
    /// Shares from 2 to 262144 as a cgroup v2 weight from 1 to 10000.
    fn cpu_weight(self) -> i64 {
        1 + (self.limits.cpu_shares - 2) * 9999 / 262_142
    }

    /// The interface files and their values. A file's name begins with its controller.
    pub fn files(self, version: Version) -> Vec<(&'static str, String)> {
        let limits = self.limits;
        let mut files = match version {
            Version::V1 => vec![
                ("cpu.shares", limits.cpu_shares.to_string()),
                ("cpu.cfs_quota_us", or(limits.cpu_quota_micros, "-1")),
                ("memory.limit_in_bytes", or(limits.memory_bytes, "-1")),
            ],
            Version::V2 => vec![
                ("cpu.weight", self.cpu_weight().to_string()),
                ("cpu.max", format!("{} {}", or(limits.cpu_quota_micros, "max"), self.cpu_period.micros())),
                ("memory.max", or(limits.memory_bytes, "max")),
            ],
        };

        files.extend(self.memory.files());
        files.push(("pids.max", or(limits.pids, "max")));
        files
    }

    /// The same settings as properties of a slice (systemd.resource-control(5)).
    pub fn systemd_properties(self, version: Version) -> Vec<String> {
        let limits = self.limits;
        let period = self.cpu_period.micros();
        let (weight, memory) = match version {
            Version::V1 => (format!("CPUShares={}", limits.cpu_shares), "MemoryLimit"),
            Version::V2 => (format!("CPUWeight={}", self.cpu_weight()), "MemoryMax"),
        };

        let mut properties = vec![
            weight,
            format!("CPUQuota={}", self.cpu_percent().map(|percent| format!("{percent}%")).unwrap_or_default()),
            format!("{memory}={}", or(limits.memory_bytes, "infinity")),
            format!("TasksMax={}", or(limits.pids, "infinity")),
        ];

        // systemd rejects this property before version 242.
        if self.cpu_period != CpuPeriod::default() {
            properties.push(format!("CPUQuotaPeriodSec={period}us"));
        }
        properties.extend(self.memory.systemd_properties());
        properties
    }

    /// Those properties as D-Bus takes them (org.freedesktop.systemd1(5)), where the largest number is no limit.
    pub fn dbus_properties(self, version: Version) -> Vec<(&'static str, u64)> {
        let limits = self.limits;
        let (weight, memory) = match version {
            Version::V1 => (("CPUShares", Some(limits.cpu_shares)), "MemoryLimit"),
            Version::V2 => (("CPUWeight", Some(self.cpu_weight())), "MemoryMax"),
        };

        let micros_per_second = self.cpu_percent().map(|percent| percent.saturating_mul(10_000));
        let mut properties = vec![
            weight,
            ("CPUQuotaPerSecUSec", micros_per_second),
            (memory, limits.memory_bytes),
            ("TasksMax", limits.pids),
        ];
        if self.cpu_period != CpuPeriod::default() {
            properties.push(("CPUQuotaPeriodUSec", Some(self.cpu_period.micros())));
        }
        properties.extend(self.memory.named(SYSTEMD_NAMES));

        properties.into_iter().map(|(name, value)| (name, value.map_or(u64::MAX, i64::unsigned_abs))).collect()
    }

    /// systemd stores whole percents; rounding up keeps the pod's quota above its containers'.
    fn cpu_percent(self) -> Option<i64> {
        let quota = self.limits.cpu_quota_micros?;
        Some((quota.saturating_mul(100) - 1) / self.cpu_period.micros() + 1)
    }
}

fn or(limit: Option<i64>, unlimited: &str) -> String {
    limit.map_or_else(|| unlimited.to_owned(), |limit| limit.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod;

    fn period(millis: u64) -> CpuPeriod {
        CpuPeriod::new(Duration::from_millis(millis)).unwrap()
    }

    fn values(config: Config, version: Version) -> Vec<String> {
        config.files(version).into_iter().map(|(_, value)| value).collect()
    }

    #[test]
    fn limits_are_written_in_each_interface() {
        let config = Config::from(Limits { cpu_quota_micros: Some(10_500), pids: Some(7), ..Limits::weighted(1000) });

        assert_eq!(values(config, Version::V1), ["1024", "10500", "-1", "7"]);
        assert_eq!(values(config, Version::V2), ["39", "10500 100000", "max", "7"]);
        assert_eq!(
            config.systemd_properties(Version::V2),
            ["CPUWeight=39", "CPUQuota=11%", "MemoryMax=infinity", "TasksMax=7"]
        );
        assert_eq!(
            config.dbus_properties(Version::V2),
            [("CPUWeight", 39), ("CPUQuotaPerSecUSec", 110_000), ("MemoryMax", u64::MAX), ("TasksMax", 7)]
        );
    }

    #[test]
    fn another_period_is_written_beside_its_quota() {
        let limits = Limits { cpu_quota_micros: Some(5_000), ..Limits::weighted(1000) };
        let config = Config { cpu_period: period(10), ..Config::from(limits) };

        assert_eq!(values(config, Version::V2)[1], "5000 10000");
        let properties = config.systemd_properties(Version::V2);
        assert_eq!([properties[1].as_str(), properties[4].as_str()], ["CPUQuota=50%", "CPUQuotaPeriodSec=10000us"]);
    }

    #[test]
    fn quotas_follow_the_period_down_to_a_millisecond() {
        for (millis, cpu, expected) in [(10, "500m", 5_000), (10, "50m", 1_000), (1000, "5m", 5_000)] {
            let spec = json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": cpu}}}]});
            let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            let policy = Policy { cpu_period: period(millis), ..Policy::default() };

            assert_eq!(policy.pod_limits(&pod, None).cpu_quota_micros, Some(expected));
            assert_eq!(policy.container(&pod, &pod::spec(&pod).containers[0], 1 << 30).cpu_quota_micros, expected);
        }
    }

    #[test]
    fn a_period_is_within_the_kernels_range() {
        let is_valid = |micros| CpuPeriod::new(Duration::from_micros(micros)).is_some();
        assert_eq!([999, 1_000, 1_000_000, 1_000_001].map(is_valid), [false, true, true, false]);
    }
}
