//! The cgroup tree of a node: one cgroup for all pods, one for each of the Burstable and BestEffort classes, and one for
//! each pod (upstream's `pkg/kubelet/cm`). The runtime creates the containers' cgroups below the pod's.

mod config;

use std::str::FromStr;

use k8s_openapi::api::core::v1::Pod;
use xebec_api::typed::enums::QosClass;

use crate::{pod, resources, validate::path_component};
pub use config::{Config, CpuPeriod, Policy};

/// The QoS classes, as `status.qosClass` names them.
pub const QOS_CLASSES: [&str; 3] = ["Guaranteed", "Burstable", "BestEffort"];

/// Who owns the cgroup tree. The agent and the runtime must agree on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    /// Cgroups are directories that are written directly.
    Cgroupfs,
    /// Cgroups are systemd slices.
    Systemd,
}

impl Driver {
    /// Its name in flags and in a `KubeletConfiguration`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cgroupfs => "cgroupfs",
            Self::Systemd => "systemd",
        }
    }
}

impl FromStr for Driver {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "cgroupfs" => Ok(Self::Cgroupfs),
            "systemd" => Ok(Self::Systemd),
            _ => Err(format!("unknown cgroup driver {text:?}; use cgroupfs or systemd")),
        }
    }
}

/// The kernel's cgroup interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// One hierarchy per controller; also the hybrid layout.
    V1,
    /// The unified hierarchy.
    V2,
}

/// A cgroup's position in the tree, independent of the driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Name(Vec<String>);

impl Name {
    /// The cgroup of all pods, from a path or a slice name. The root cgroup takes no limits, so `/` means `/kubepods`.
    pub fn root(path: &str) -> Self {
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let parts = match parts.last().map(|last| last.strip_suffix(".slice")) {
            None => vec!["kubepods"],
            Some(Some(slice)) => slice.split('-').collect(),
            Some(None) => parts,
        };
        Self(parts.into_iter().map(str::to_owned).collect())
    }

    fn child(&self, name: String) -> Self {
        Self(self.0.iter().cloned().chain([name]).collect())
    }

    /// The parent of the pods of a QoS class, below this root. Guaranteed pods are children of the root itself.
    pub fn class(&self, qos_class: &str) -> Self {
        if QosClass::Guaranteed.is(qos_class) { self.clone() } else { self.child(qos_class.to_lowercase()) }
    }

    /// A pod's cgroup below this root.
    pub fn pod(&self, qos_class: &str, uid: &str) -> Self {
        self.class(qos_class).child(format!("pod{}", path_component(uid)))
    }

    /// The name of the systemd slice. A dash separates levels there (systemd.slice(5)), so dashes become underscores.
    pub fn slice(&self) -> String {
        slice(&self.0)
    }

    /// The absolute path within a hierarchy, which is also what CRI takes as `cgroup_parent`.
    pub fn path(&self, driver: Driver) -> String {
        let part = |depth: usize| match driver {
            Driver::Cgroupfs => format!("/{}", self.0[depth]),
            Driver::Systemd => format!("/{}", slice(&self.0[..=depth])),
        };
        (0..self.0.len()).map(part).collect()
    }
}

fn slice(parts: &[String]) -> String {
    parts.iter().map(|part| part.replace('-', "_")).collect::<Vec<_>>().join("-") + ".slice"
}

/// The settings of one cgroup. `None` is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Relative CPU weight, in cgroup v1's unit.
    pub cpu_shares: i64,
    /// CPU time per period, in microseconds.
    pub cpu_quota_micros: Option<i64>,
    /// Memory, in bytes.
    pub memory_bytes: Option<i64>,
    /// Processes and threads.
    pub pids: Option<i64>,
}

impl Limits {
    /// The CPU weight of this many thousandths of a CPU, and no limits.
    pub fn weighted(cpu_milli: i64) -> Self {
        Self { cpu_shares: resources::cpu_shares(cpu_milli), cpu_quota_micros: None, memory_bytes: None, pids: None }
    }

    /// The settings of a pod's cgroup, its overhead included.
    pub fn of_pod(pod: &Pod, pids: Option<i64>) -> Self {
        if QosClass::BestEffort.is(pod::qos_class(pod)) {
            return Self { pids, ..Self::weighted(0) };
        }
        Self {
            cpu_quota_micros: resources::pod_limit(pod, "cpu").map(resources::cpu_quota_micros),
            memory_bytes: resources::pod_limit(pod, "memory"),
            pids,
            ..Self::weighted(resources::pod_requests(pod).get("cpu").copied().unwrap_or(0))
        }
    }

    /// The larger of each setting. A pod has these during a resize, since a container's limit cannot exceed its pod's.
    #[must_use]
    pub fn widened(self, other: Self) -> Self {
        let larger = |a: Option<i64>, b: Option<i64>| Some(a?.max(b?));
        Self {
            cpu_shares: self.cpu_shares.max(other.cpu_shares),
            cpu_quota_micros: larger(self.cpu_quota_micros, other.cpu_quota_micros),
            memory_bytes: larger(self.memory_bytes, other.memory_bytes),
            pids: larger(self.pids, other.pids),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn limits(spec: Value) -> Limits {
        Limits::of_pod(&serde_json::from_value(json!({"spec": spec})).unwrap(), None)
    }

    fn container(cpu: &str, memory: &str) -> Value {
        let amounts = json!({"cpu": cpu, "memory": memory});
        json!({"name": "c", "resources": {"requests": amounts, "limits": amounts}})
    }

    #[test]
    fn names_follow_the_driver() {
        let pod = Name::root("/").pod("Burstable", "a-b");
        assert_eq!(pod.path(Driver::Cgroupfs), "/kubepods/burstable/poda-b");
        assert_eq!(
            pod.path(Driver::Systemd),
            "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-poda_b.slice"
        );
        assert_eq!(Name::root("/xebec/n-1/").pod("Guaranteed", "u").slice(), "xebec-n_1-podu.slice");
        assert_eq!(Name::root("/a.slice/a-b.slice"), Name::root("/a/b"));
    }

    #[test]
    fn a_pod_is_limited_by_its_containers_overhead_or_own_resources() {
        let both = [container("500m", "1Mi"), container("250m", "2Mi")];
        let expected = Limits { cpu_quota_micros: Some(75_000), memory_bytes: Some(3 << 20), ..Limits::weighted(750) };
        assert_eq!(limits(json!({"containers": both})), expected);
        let with_overhead = limits(json!({"containers": both, "overhead": {"cpu": "250m", "memory": "1Mi"}}));
        assert_eq!((with_overhead.cpu_shares, with_overhead.memory_bytes), (1024, Some(4 << 20)));
        let open = [container("500m", "1Mi"), json!({"name": "unlimited"})];
        assert_eq!(limits(json!({"containers": open})), Limits::weighted(500));
        let own = limits(json!({"containers": open, "resources": {"limits": {"memory": "8Mi"}}}));
        assert_eq!((own.cpu_quota_micros, own.memory_bytes), (None, Some(8 << 20)));
        assert_eq!(own.widened(expected), Limits { cpu_shares: 768, ..own });
    }
}
