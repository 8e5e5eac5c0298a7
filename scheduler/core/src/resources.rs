//! Amounts of resources, in integers: exact sums, no rounding in a node's favour.

use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;
use xebec_api::typed::enums::{PodConditionType, is_sidecar};
use xebec_cached_pod::{CachedPod, ContainerAllocation};

/// CPU a container without a request counts as when nodes are scored, in thousandths (upstream `DefaultMilliCPURequest`).
const DEFAULT_MILLI_CPU: i64 = 100;
/// Memory likewise, in bytes (upstream `DefaultMemoryRequest`).
const DEFAULT_MEMORY_BYTES: i64 = 200 * 1024 * 1024;

type ResourceList = BTreeMap<String, Quantity>;

/// An amount of each resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Resources {
    /// CPU in thousandths.
    pub milli_cpu: i64,
    /// Memory in bytes.
    pub memory: i64,
    /// Ephemeral storage in bytes.
    pub ephemeral_storage: i64,
    /// Number of pods.
    pub pods: i64,
    /// Everything else, such as huge pages and devices, in whole units.
    pub scalar: BTreeMap<String, i64>,
}

impl Resources {
    /// Reads a resource list.
    pub fn from_list(list: &BTreeMap<String, Quantity>) -> Self {
        let mut resources = Self::default();
        for (name, quantity) in list {
            match name.as_str() {
                "cpu" => resources.milli_cpu = quantity_milli(&quantity.0),
                "memory" => resources.memory = quantity_units(&quantity.0),
                "ephemeral-storage" => resources.ephemeral_storage = quantity_units(&quantity.0),
                "pods" => resources.pods = quantity_units(&quantity.0),
                _ => {
                    resources.scalar.insert(name.clone(), quantity_units(&quantity.0));
                }
            }
        }
        resources
    }

    /// Adds `other`, saturating.
    pub fn add(&mut self, other: &Self) {
        self.combine(other, i64::saturating_add);
    }

    /// Takes `other` away.
    pub fn subtract(&mut self, other: &Self) {
        self.combine(other, i64::saturating_sub);
        self.scalar.retain(|_, amount| *amount != 0);
    }

    /// Raises each amount to at least `other`'s.
    pub fn raise_to(&mut self, other: &Self) {
        self.combine(other, i64::max);
    }

    fn combine(&mut self, other: &Self, how: fn(i64, i64) -> i64) {
        self.milli_cpu = how(self.milli_cpu, other.milli_cpu);
        self.memory = how(self.memory, other.memory);
        self.ephemeral_storage = how(self.ephemeral_storage, other.ephemeral_storage);
        self.pods = how(self.pods, other.pods);
        for (name, amount) in &other.scalar {
            let mine = self.scalar.entry(name.clone()).or_insert(0);
            *mine = how(*mine, *amount);
        }
    }

    /// Whether a further pod fits when `used` and `wanted` share this.
    pub(crate) fn fits(&self, used: &Self, wanted: &Self) -> bool {
        used.pods < self.pods && self.insufficient(used, wanted).next().is_none()
    }

    /// Upstream's reasons why a pod does not [fit](Self::fits).
    pub(crate) fn shortages(&self, used: &Self, wanted: &Self) -> Vec<String> {
        let pods = (used.pods >= self.pods).then(|| "Too many pods".to_owned());
        pods.into_iter().chain(self.insufficient(used, wanted).map(|name| format!("Insufficient {name}"))).collect()
    }

    fn insufficient<'a>(&self, used: &Self, wanted: &'a Self) -> impl Iterator<Item = &'a str> {
        let standard = [
            ("cpu", self.milli_cpu, used.milli_cpu, wanted.milli_cpu),
            ("memory", self.memory, used.memory, wanted.memory),
            ("ephemeral-storage", self.ephemeral_storage, used.ephemeral_storage, wanted.ephemeral_storage),
        ];
        let scalar = wanted.scalar.iter().map(|(name, wants)| {
            let of = |list: &BTreeMap<String, i64>| list.get(name).copied().unwrap_or(0);
            (name.as_str(), of(&self.scalar), of(&used.scalar), *wants)
        });

        // A pod that wants none of a resource fits even where it is overcommitted (upstream `fitsRequest`).
        let all = standard.into_iter().chain(scalar);
        all.filter(|&(_, has, used, wants)| wants > 0 && wants > has.saturating_sub(used)).map(|(name, ..)| name)
    }
}

/// What a pod occupies: the larger of its running containers and its greediest initialization, plus overhead
/// (upstream `k8s.io/component-helpers/resource.PodRequests`; sidecars as in KEP-753).
///
/// During a resize: the larger of what it holds and what it asks for, unless it can never get that.
pub(crate) fn held_requests(pod: &CachedPod) -> Resources {
    held(pod, |_, requests| requests)
}

/// The requests in a pod's spec, whatever its node has granted.
pub fn declared_requests(pod: &CachedPod) -> Resources {
    let mut total = effective(&pod.spec, container_requests);
    if let Some(pod_level) = pod.spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()) {
        set_pod_level(&mut total, &[pod_level]);
    }
    if let Some(overhead) = &pod.spec.overhead {
        total.add(&Resources::from_list(overhead));
    }
    total
}

/// The limits in a pod's spec. Overhead raises only those that are set (upstream `PodLimits`).
pub fn declared_limits(pod: &CachedPod) -> Resources {
    let mut total = effective(&pod.spec, |container| {
        let limits = container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
        limits.map(Resources::from_list).unwrap_or_default()
    });
    if let Some(pod_level) = pod.spec.resources.as_ref().and_then(|resources| resources.limits.as_ref()) {
        set_pod_level(&mut total, &[pod_level]);
    }
    if let Some(overhead) = &pod.spec.overhead {
        let raise = |limit: i64, overhead| if limit > 0 { limit.saturating_add(overhead) } else { limit };
        total.combine(&Resources::from_list(overhead), raise);
    }
    total
}

/// CPU and memory as scoring counts them: an absent request counts as a small one, an explicit 0 as 0.
pub(crate) fn scored_requests(pod: &CachedPod) -> (i64, i64) {
    let total = held(pod, |container, mut requests| {
        let list = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
        let is_absent = |name: &str| list.is_none_or(|list| !list.contains_key(name));
        if requests.milli_cpu == 0 && is_absent("cpu") {
            requests.milli_cpu = DEFAULT_MILLI_CPU;
        }
        if requests.memory == 0 && is_absent("memory") {
            requests.memory = DEFAULT_MEMORY_BYTES;
        }
        requests
    });
    (total.milli_cpu, total.memory)
}

/// As [`held_requests`], with each container's amounts passed through `adjust`.
fn held(pod: &CachedPod, adjust: impl Fn(&Container, Resources) -> Resources) -> Resources {
    let CachedPod { spec, allocation, .. } = pod;
    let is_infeasible = is_resize_infeasible(pod);
    let actuated = allocation.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let allocated = allocation.allocated_resources.as_ref();

    let mut total = if let (Some(actuated), Some(allocated)) = (actuated, allocated) {
        // The node reports the whole pod's amounts (KEP-5419), which include its containers'.
        largest(&[actuated, allocated])
    } else {
        held_by_containers(pod, is_infeasible, &adjust)
    };
    if !is_infeasible {
        total.raise_to(&effective(spec, |container| adjust(container, container_requests(container))));
    }

    let pod_level = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    if let Some(wanted) = pod_level.filter(|wanted| !wanted.is_empty()) {
        let mut lists = vec![wanted];
        if allocation.resources.is_some() {
            if is_infeasible {
                lists.clear();
            }
            lists.extend(actuated.into_iter().chain(allocated));
        }
        set_pod_level(&mut total, &lists);
    }

    if let Some(overhead) = &spec.overhead {
        total.add(&Resources::from_list(overhead));
    }
    total.pods = 0;
    total
}

pub(crate) fn is_resize_infeasible(pod: &CachedPod) -> bool {
    let mut conditions = pod.status.conditions.iter();
    conditions.any(|each| PodConditionType::PodResizePending.is(&each.type_) && &*each.reason == "Infeasible")
}

/// The larger of the allocated and the actuated total. A node grants a resize as a whole, so what moves between two
/// containers counts once.
fn held_by_containers(
    pod: &CachedPod,
    is_infeasible: bool,
    adjust: &impl Fn(&Container, Resources) -> Resources,
) -> Resources {
    let statuses = pod.allocation.containers.iter().chain(&pod.allocation.init_containers);
    let statuses: BTreeMap<&str, &ContainerAllocation> =
        statuses.map(|status| (status.name.as_str(), status)).collect();
    if statuses.is_empty() {
        return Resources::default();
    }

    let total_of = |reported: fn(&ContainerAllocation) -> Option<&ResourceList>| {
        effective(&pod.spec, |container| {
            let requests = match statuses.get(container.name.as_str()).copied().and_then(reported) {
                Some(list) => Resources::from_list(list),
                None if is_infeasible => Resources::default(),
                None => container_requests(container),
            };
            adjust(container, requests)
        })
    };

    let mut total = total_of(allocated_requests);
    total.raise_to(&total_of(actuated_requests));
    total
}

fn allocated_requests(status: &ContainerAllocation) -> Option<&ResourceList> {
    status.allocated_resources.as_ref()
}

/// A container that does not run, such as an init container before its turn, has only its allocation.
fn actuated_requests(status: &ContainerAllocation) -> Option<&ResourceList> {
    let actuated = status.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    actuated.or(allocated_requests(status))
}

fn largest(lists: &[&ResourceList]) -> Resources {
    let mut largest = Resources::default();
    for list in lists {
        largest.raise_to(&Resources::from_list(list));
    }
    largest
}

/// Pod-level requests (KEP-2837) stand in place of the containers' sums.
fn set_pod_level(total: &mut Resources, lists: &[&ResourceList]) {
    let level = largest(lists);
    let is_set = |name: &str| lists.iter().any(|list| list.contains_key(name));

    if is_set("cpu") {
        total.milli_cpu = level.milli_cpu;
    }
    if is_set("memory") {
        total.memory = level.memory;
    }
    total.scalar.extend(level.scalar.into_iter().filter(|(name, _)| name.starts_with("hugepages-")));
}

fn effective(spec: &PodSpec, requests: impl Fn(&Container) -> Resources) -> Resources {
    let mut running = Resources::default();
    for container in &spec.containers {
        running.add(&requests(container));
    }

    let mut sidecars = Resources::default();
    let mut initializing = Resources::default();
    for container in spec.init_containers.iter().flatten() {
        let mut step = requests(container);
        if is_sidecar(container) {
            running.add(&step);
            sidecars.add(&step);
            continue;
        }
        // Only its own extended resources: for the others, `running` is at least as large.
        let scalar = step.scalar.keys().filter_map(|name| Some((name.clone(), *sidecars.scalar.get(name)?))).collect();
        step.add(&Resources { scalar, ..sidecars });
        initializing.raise_to(&step);
    }

    running.raise_to(&initializing);
    running
}

fn container_requests(container: &Container) -> Resources {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    requests.map(Resources::from_list).unwrap_or_default()
}

/// A quantity in thousandths, rounded up; 0 if `text` is not a quantity.
pub fn quantity_milli(text: &str) -> i64 {
    text.trim().parse().map_or(0, xebec_api::Quantity::milli_value)
}

/// A quantity in whole units, rounded up; 0 if `text` is not a quantity.
pub fn quantity_units(text: &str) -> i64 {
    text.trim().parse().map_or(0, xebec_api::Quantity::value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_read_exactly_and_rounded_up() {
        for (text, milli, units) in [
            ("1", 1_000, 1),
            ("100m", 100, 1),
            ("1.5", 1_500, 2),
            ("0.5Gi", 536_870_912_000, 536_870_912),
            ("1e3", 1_000_000, 1_000),
            ("12E", i64::MAX, i64::MAX),
            ("1Ki", 1_024_000, 1_024),
            ("1n", 1, 1),
            ("", 0, 0),
            ("x", 0, 0),
            ("-1", -1_000, -1),
        ] {
            assert_eq!((quantity_milli(text), quantity_units(text)), (milli, units), "{text}");
        }
    }

    #[test]
    fn initialization_counts_by_its_maximum_and_sidecars_add_up() {
        let spec: PodSpec = serde_json::from_value(serde_json::json!({
            "containers": [{"name": "a", "resources": {"requests": {"cpu": "100m"}}}, {"name": "b", "resources": {"requests": {"cpu": "200m"}}}],
            "initContainers": [
                {"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": "50m"}}},
                {"name": "i", "resources": {"requests": {"cpu": "400m"}}},
            ],
            "overhead": {"cpu": "10m"},
        }))
        .unwrap();
        let pod = CachedPod { spec: spec.into(), ..CachedPod::default() };

        assert_eq!(held_requests(&pod).milli_cpu, 460, "50 + 400 while initializing, 350 running, 10 overhead");
        assert_eq!(scored_requests(&pod), (460, 600 * 1024 * 1024));
    }
}
