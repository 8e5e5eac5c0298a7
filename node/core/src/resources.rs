//! Quantities to the kernel's units, with upstream's formulas (`pkg/kubelet/cm/helpers_linux.go`,
//! `pkg/kubelet/qos/policy.go`).

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, Pod, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};

use serde_json::{Value, json};
use xebec_api::pod_resources;

use crate::{cgroup::CpuPeriod, pod};

/// Length of a CPU quota period, in microseconds.
pub const CPU_PERIOD_MICROS: i64 = 100_000;
const CPU_SHARES_MIN: i64 = 2;
const CPU_SHARES_MAX: i64 = 262_144;

/// What a container's cgroup gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cgroup {
    /// Relative weight.
    pub cpu_shares: i64,
    /// CPU time per period in microseconds; 0 is no limit.
    pub cpu_quota_micros: i64,
    /// Bytes of memory; 0 is no limit.
    pub memory_limit_bytes: i64,
    /// How gladly the kernel kills it, -1000 to 1000.
    pub oom_score_adj: i64,
}

fn parse(quantity: &Quantity) -> Option<xebec_api::Quantity> {
    quantity.0.trim().parse().ok()
}

/// A quantity as a float, for ratios; `None` if it is invalid.
pub fn value(quantity: &Quantity) -> Option<f64> {
    parse(quantity).map(xebec_api::Quantity::as_f64)
}

/// A quantity in thousandths, rounded up; 0 if it is invalid.
pub fn milli_value(quantity: &Quantity) -> i64 {
    parse(quantity).map_or(0, xebec_api::Quantity::milli_value)
}

/// A quantity in whole units, rounded up; 0 if it is invalid.
pub fn whole_value(quantity: &Quantity) -> i64 {
    parse(quantity).map_or(0, xebec_api::Quantity::value)
}

/// Bytes in the largest binary unit that divides them.
pub fn binary_quantity(bytes: i64) -> Quantity {
    let units = [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| bytes != 0 && bytes % (1 << shift) == 0).unwrap_or((0, ""));
    Quantity(format!("{}{unit}", bytes >> shift))
}

fn pick<'a>(list: Option<&'a BTreeMap<String, Quantity>>, name: &str) -> Option<&'a Quantity> {
    list.and_then(|list| list.get(name))
}

/// What a container's cgroup gets on a machine with this much memory.
pub fn cgroup(pod: &Pod, container: &Container, machine_memory_bytes: i64) -> Cgroup {
    let resources = container.resources.as_ref();
    let requests = resources.and_then(|resources| resources.requests.as_ref());
    let cpu_limit = container_limit(pod, container, "cpu").map_or(0, milli_value);
    let cpu_request = pick(requests, "cpu").map_or(cpu_limit, milli_value);
    Cgroup {
        cpu_shares: cpu_shares(cpu_request),
        cpu_quota_micros: if cpu_limit == 0 { 0 } else { cpu_quota_micros(cpu_limit) },
        memory_limit_bytes: container_limit(pod, container, "memory").map_or(0, whole_value),
        oom_score_adj: oom_score_adj(pod, protected_memory(pod, container), machine_memory_bytes),
    }
}

/// A container's limit of a resource, or else the pod-level one (KEP-2837).
pub fn container_limit<'a>(pod: &'a Pod, container: &'a Container, name: &str) -> Option<&'a Quantity> {
    own_limit(&container.resources, name).or_else(|| own_limit(&pod::spec(pod).resources, name))
}

/// The limit of a resource in one `resources` field, unless it is absent or zero.
pub fn own_limit<'a>(resources: &'a Option<ResourceRequirements>, name: &str) -> Option<&'a Quantity> {
    pick(resources.as_ref()?.limits.as_ref(), name).filter(|limit| milli_value(limit) > 0)
}

/// Amounts by resource name: CPU in thousandths, everything else in whole units.
pub type Amounts = BTreeMap<String, i64>;

/// The amounts of a resource list.
pub fn amounts(list: &BTreeMap<String, Quantity>) -> Amounts {
    integers(list.iter().filter_map(|(name, amount)| Some((name.clone(), parse(amount)?))))
}

fn integers(amounts: impl IntoIterator<Item = (String, xebec_api::Quantity)>) -> Amounts {
    let integer = |(name, amount): (String, xebec_api::Quantity)| {
        let amount = if name == "cpu" { amount.milli_value() } else { amount.value() };
        (name, amount)
    };
    amounts.into_iter().map(integer).collect()
}

/// Only the fields of a pod that [`pod_resources`] reads, as JSON.
pub(crate) fn resource_fields(pod: &Pod) -> Value {
    let spec = pod::spec(pod);
    let fields = |containers: &[Container]| -> Vec<Value> {
        containers
            .iter()
            .map(|each| json!({"resources": each.resources, "restartPolicy": each.restart_policy}))
            .collect()
    };
    json!({"spec": {
        "containers": fields(&spec.containers),
        "initContainers": fields(pod::init_containers(pod)),
        "resources": spec.resources,
        "overhead": spec.overhead,
    }})
}

/// What a pod requests as a whole, as the scheduler counts it.
pub fn pod_requests(pod: &Pod) -> Amounts {
    integers(pod_resources::of_pod(&resource_fields(pod), "requests"))
}

/// The sum of the limits that are set in a pod.
pub fn pod_limits(pod: &Pod) -> Amounts {
    integers(pod_resources::of_pod(&resource_fields(pod), "limits"))
}

/// A pod's limit of a resource; `None` if any of its containers may use an unlimited amount.
pub fn pod_limit(pod: &Pod, name: &str) -> Option<i64> {
    let is_limited = pod::containers(pod).all(|container| container_limit(pod, container, name).is_some());
    if is_limited { pod_limits(pod).get(name).copied() } else { None }
}

/// The CFS quota for a limit in thousandths of a CPU.
pub fn cpu_quota_micros(milli: i64) -> i64 {
    CpuPeriod::default().quota_micros(milli)
}

pub(crate) fn cpu_shares(milli: i64) -> i64 {
    if milli == 0 { CPU_SHARES_MIN } else { (milli.saturating_mul(1024) / 1000).clamp(CPU_SHARES_MIN, CPU_SHARES_MAX) }
}

pub(crate) fn memory_request(container: &Container) -> i64 {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    pick(requests, "memory").or(own_limit(&container.resources, "memory")).map_or(0, whole_value)
}

/// The request by which the OOM killer ranks a container.
fn protected_memory(pod: &Pod, container: &Container) -> i64 {
    let spec = pod::spec(pod);
    let mut request = memory_request(container);

    // A sidecar must not be killed before the containers that depend on it.
    if pod::is_sidecar(container) {
        request = request.max(spec.containers.iter().map(memory_request).min().unwrap_or(0));
    }

    // What the pod requests beyond its containers is shared equally.
    if let Some(of_pod) = spec.resources.as_ref().and_then(|own| pick(own.requests.as_ref(), "memory")) {
        let mut fields = resource_fields(pod);
        fields["spec"]["resources"].take();
        fields["spec"]["overhead"].take();
        let claimed = integers(pod_resources::of_pod(&fields, "requests")).remove("memory").unwrap_or(0);
        let count = i64::try_from(pod::containers(pod).count().max(1)).unwrap_or(i64::MAX);
        request = request.saturating_add(whole_value(of_pod).saturating_sub(claimed) / count);
    }
    request
}

fn oom_score_adj(pod: &Pod, memory_request: i64, machine_memory_bytes: i64) -> i64 {
    match pod::qos_class(pod) {
        _ if pod::is_node_critical(pod) => -997,
        "Guaranteed" => -997,
        "BestEffort" => 1000,
        _ => (1000 - memory_request.saturating_mul(1000) / machine_memory_bytes.max(1)).clamp(3, 999),
    }
}

/// Parses `name=quantity` pairs of a flag.
pub fn parse_list(pairs: &[String]) -> Result<BTreeMap<String, Quantity>, String> {
    pairs
        .iter()
        .map(|pair| {
            let (name, amount) = pair.split_once('=').ok_or_else(|| format!("{pair:?} is not name=quantity"))?;
            let quantity = Quantity(amount.to_owned());
            value(&quantity).ok_or_else(|| format!("{amount:?} is not a quantity"))?;
            Ok((name.to_owned(), quantity))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodSpec;

    use super::*;

    fn list(pairs: &[(&str, &str)]) -> Option<BTreeMap<String, Quantity>> {
        Some(pairs.iter().map(|(name, amount)| (name.to_string(), Quantity(amount.to_string()))).collect())
    }

    fn check(requests: &[(&str, &str)], limits: &[(&str, &str)], qos: &str, expected: Cgroup) {
        let resources = ResourceRequirements { requests: list(requests), limits: list(limits), ..Default::default() };
        let container = Container { resources: Some(resources), ..Default::default() };
        let pod = Pod {
            spec: Some(PodSpec { containers: vec![container.clone()], ..Default::default() }),
            ..Default::default()
        };
        assert_eq!(pod::qos_class(&pod), qos);
        assert_eq!(cgroup(&pod, &container, 10 << 30), expected);
    }

    #[test]
    fn a_pod_is_limited_only_if_its_init_containers_are_too() {
        let resources = serde_json::json!({"limits": {"memory": "100"}});
        let sidecar = serde_json::json!({"name": "s", "restartPolicy": "Always", "resources": resources});
        let unlimited = serde_json::json!({"name": "i"});
        for (init, expected) in
            [(vec![&sidecar], Some(200)), (vec![&sidecar, &unlimited], None), (vec![&unlimited, &sidecar], None)]
        {
            let spec =
                serde_json::json!({"initContainers": init, "containers": [{"name": "c", "resources": resources}]});
            let pod = serde_json::from_value(serde_json::json!({"spec": spec})).unwrap();
            assert_eq!(pod_limit(&pod, "memory"), expected);
        }
    }

    #[test]
    fn requests_and_limits_become_cgroup_values() {
        let best = Cgroup { cpu_shares: 2, oom_score_adj: 1000, ..Default::default() };
        check(&[], &[], "BestEffort", best);
        check(
            &[("cpu", "100m"), ("memory", "1Gi")],
            &[],
            "Burstable",
            Cgroup { cpu_shares: 102, oom_score_adj: 900, ..Default::default() },
        );
        check(
            &[("cpu", "500m"), ("memory", "64Mi")],
            &[("cpu", "0.5"), ("memory", "65536Ki")],
            "Guaranteed",
            Cgroup { cpu_shares: 512, cpu_quota_micros: 50_000, memory_limit_bytes: 64 << 20, oom_score_adj: -997 },
        );
    }

    #[test]
    fn a_sidecar_is_not_killed_before_its_containers_and_the_pods_request_is_shared() {
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "resources": {"requests": {"memory": "3Gi"}},
            "initContainers": [{"name": "s", "restartPolicy": "Always"}],
            "containers": [{"name": "c", "resources": {"requests": {"memory": "1Gi"}}}],
        }}))
        .unwrap();
        let scores: Vec<_> = pod::containers(&pod).map(|each| cgroup(&pod, each, 10 << 30).oom_score_adj).collect();
        assert_eq!(scores, [800, 800]);
    }

    #[test]
    fn quantities_are_read_in_every_suffix() {
        for (text, expected) in
            [("1", 1.0), ("100m", 0.1), ("2k", 2000.0), ("1.5Gi", 1.5 * 1024.0 * 1024.0 * 1024.0), ("1e3", 1000.0)]
        {
            assert_eq!(value(&Quantity(text.into())), Some(expected), "{text}");
        }
        assert_eq!(value(&Quantity("x".into())), None);
        assert!(parse_list(&["cpu".into()]).is_err());
    }

    #[test]
    fn a_container_inherits_pod_level_limits_and_a_node_critical_pod_is_protected() {
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "priorityClassName": "system-node-critical",
            "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Mi"}},
            "containers": [{"name": "c", "resources": {"limits": {"cpu": "500m"}}}],
        }}))
        .unwrap();
        let expected =
            Cgroup { cpu_shares: 512, cpu_quota_micros: 50_000, memory_limit_bytes: 1 << 30, oom_score_adj: -997 };
        assert_eq!(cgroup(&pod, &pod::spec(&pod).containers[0], 10 << 30), expected);
    }
}
