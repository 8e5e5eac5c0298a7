//! Places the containers of one pod, in the order in which they start.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use serde::{Deserialize, Serialize};
use xebec_api::typed::enums::QosClass;

use super::{
    Devices, MemoryBlock, MemoryPolicy, NumaMask, Scope, TopologyManager, TopologyPolicy,
    cpus::CpuPool,
    devices::{DevicePool, Reservation},
    memory::{MemoryPool, memory_amounts},
};
use crate::{
    cpu_policy::{NotEnoughCpus, StaticPolicy},
    cpu_set::CpuSet,
    devices::Choice,
    pod,
    resources::{self, Amounts},
    security::Rejection,
};

/// Why a pod cannot be placed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Too few CPUs are free.
    #[error(transparent)]
    Cpus(#[from] NotEnoughCpus),
    /// Too few devices are free and healthy.
    #[error("{0}")]
    Devices(String),
    /// The request is no number of whole cores.
    #[error("SMT Alignment Error: requested {requested} cpus not multiple cpus per core = {threads}")]
    PartialCore {
        /// In CPUs.
        requested: usize,
        /// Of one core.
        threads: usize,
    },
    /// Too few whole cores are free.
    #[error(
        "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = {available}, \
         requested CPUs = {requested}, CPUs per core = {threads}"
    )]
    TooFewCores {
        /// In CPUs.
        requested: usize,
        /// The CPUs of the free cores.
        available: usize,
        /// Of one core.
        threads: usize,
    },
    /// No node, and no group of nodes, has the memory.
    #[error("no NUMA nodes with enough free memory are available")]
    Memory,
    /// The topology manager's policy is not met.
    #[error("Resources cannot be allocated with Topology locality")]
    TopologyAffinity,
}

impl Refusal {
    /// With upstream's reason. `None` if the pod waits instead, as it does without these managers.
    pub(crate) fn rejection(&self) -> Option<Rejection> {
        let reason = match self {
            Self::Cpus(_) | Self::Devices(_) => return None,
            Self::PartialCore { .. } | Self::TooFewCores { .. } => "SMTAlignmentError",
            Self::Memory => "UnexpectedAdmissionError",
            Self::TopologyAffinity => "TopologyAffinityError",
        };
        Some(Rejection { reason, message: format!("Pod was rejected: {self}") })
    }
}

/// What a pod has beside its exclusive CPUs, which earlier releases save in a field of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// In the order in which the containers start.
    pub(crate) memory: Vec<MemoryBlock>,
    pub(crate) devices: Vec<Reservation>,
}

impl Placement {
    pub(crate) fn is_empty(&self) -> bool {
        self.memory.is_empty() && self.devices.is_empty()
    }
}

/// A node's managers. One whose policy is `none` is absent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Managers<'a> {
    /// The CPU manager.
    pub cpus: Option<&'a StaticPolicy>,
    /// The memory manager.
    pub memory: Option<&'a MemoryPolicy>,
    /// The topology manager.
    pub topology: Option<&'a TopologyManager>,
    /// The devices for the topology manager to align.
    pub devices: Option<&'a Devices>,
}

/// What a container, or a whole pod, asks of each manager.
#[derive(Default)]
struct Request {
    /// Under the name `cpu`, in whole CPUs.
    cpus: Amounts,
    memory: Amounts,
    devices: Amounts,
}

impl Request {
    fn cpu_count(&self) -> Option<usize> {
        self.cpus.values().next().copied().map(as_count)
    }
}

fn as_count(amount: i64) -> usize {
    usize::try_from(amount).unwrap_or(usize::MAX)
}

/// The most that containers need at one time. They come in the order in which they start, each with whether it exits before
/// the next one starts.
pub(super) fn peak<'a>(containers: impl Iterator<Item = (&'a Amounts, bool)>) -> Amounts {
    let mut running = Amounts::new();
    let mut most = Amounts::new();
    for (amounts, runs_to_completion) in containers {
        for (resource, amount) in amounts {
            let needed = running.get(resource).copied().unwrap_or(0).saturating_add(*amount);
            if !runs_to_completion {
                running.insert(resource.clone(), needed);
            }

            let entry = most.entry(resource.clone()).or_default();
            *entry = needed.max(*entry);
        }
    }
    most
}

/// What the other pods have left.
struct Pools<'a> {
    cpus: Option<CpuPool<'a>>,
    memory: Option<MemoryPool<'a>>,
    devices: Option<DevicePool>,
}

impl Managers<'_> {
    /// A pod's exclusive CPUs by container name, and the rest of its placement. The `others` come with their UIDs.
    pub(crate) fn place(
        self,
        pod: &Pod,
        taken: &CpuSet,
        others: &[(&str, &Placement)],
    ) -> Result<(BTreeMap<String, CpuSet>, Placement), Refusal> {
        let requests = self.requests(pod);
        let mut pools = Pools {
            cpus: self.cpus.map(|policy| CpuPool::new(policy, taken)),
            memory: self.memory.map(|policy| MemoryPool::new(policy, others)),
            devices: self.devices.map(|devices| DevicePool::new(devices, others)),
        };

        let mut nodes = None;
        if let Some(manager) = self.topology.filter(|manager| manager.scope == Scope::Pod) {
            nodes = pools.align(manager, pod, "", &pod_request(pod, &requests))?;
        }

        let mut cpus = BTreeMap::new();
        let mut placement = Placement::default();
        for (container, request) in requests {
            let name = &container.name;
            let runs_to_completion = pod::runs_to_completion(pod, container);
            if let Some(manager) = self.topology.filter(|manager| manager.scope == Scope::Container) {
                nodes = pools.align(manager, pod, name, &request)?;
            }

            if let (Some(pool), Some(count)) = (&mut pools.cpus, request.cpu_count()) {
                cpus.insert(name.clone(), pool.take(count, nodes, runs_to_completion)?);
            }
            if let Some(pool) = &mut pools.devices {
                for (resource, count) in &request.devices {
                    placement.devices.push(pool.take(pod, name, resource, as_count(*count), nodes)?);
                }
            }
            if let Some(pool) = &mut pools.memory
                && !request.memory.is_empty()
            {
                let nodes = pool.take(&request.memory, nodes, runs_to_completion)?;
                let bytes = request.memory;
                placement.memory.push(MemoryBlock { container: name.clone(), nodes, bytes, runs_to_completion });
            }
        }
        Ok((cpus, placement))
    }

    /// Narrows the choice of the container with this pod UID, name and resource to what the `placements` of all pods allow.
    pub(crate) fn narrow(
        self,
        choice: Choice,
        chooser: [&str; 3],
        placements: &[(&str, &Placement)],
    ) -> Result<Choice, String> {
        let (Some(manager), Some(devices)) = (self.topology, self.devices) else { return Ok(choice) };
        devices.narrow(choice, chooser, placements, manager.policy != TopologyPolicy::BestEffort)
    }

    /// Devices are aligned for any pod; CPUs and memory only for a Guaranteed one without pod-level resources.
    fn requests(self, pod: &Pod) -> Vec<(&Container, Request)> {
        let is_pinned = pod::spec(pod).resources.is_none() && QosClass::Guaranteed.is(pod::qos_class(pod));

        let mut requests = Vec::new();
        for container in pod::containers(pod) {
            let mut request = Request::default();
            if is_pinned && let Some(limits) = container.resources.as_ref().and_then(|own| own.limits.as_ref()) {
                let milli = limits.get("cpu").map_or(0, resources::milli_value);
                request.cpus.extend((milli > 0 && milli % 1000 == 0).then(|| ("cpu".to_owned(), milli / 1000)));
                request.memory = memory_amounts(limits);
            }

            for (resource, count) in self.devices.map(|devices| devices.requests(pod, container)).unwrap_or_default() {
                request.devices.insert(resource, i64::try_from(count).unwrap_or(i64::MAX));
            }
            requests.push((container, request));
        }
        requests
    }
}

fn pod_request(pod: &Pod, requests: &[(&Container, Request)]) -> Request {
    let peak_of = |part: fn(&Request) -> &Amounts| {
        peak(requests.iter().map(|(container, request)| (part(request), pod::runs_to_completion(pod, container))))
    };

    Request {
        cpus: peak_of(|request| &request.cpus),
        memory: peak_of(|request| &request.memory),
        devices: peak_of(|request| &request.devices),
    }
}

impl Pools<'_> {
    /// The nodes for a request of one container; for that of the pod, `container` is empty.
    fn align(
        &self,
        manager: &TopologyManager,
        pod: &Pod,
        container: &str,
        request: &Request,
    ) -> Result<Option<NumaMask>, Refusal> {
        let mut demands = Vec::new();
        if let Some(pool) = &self.memory
            && !request.memory.is_empty()
        {
            demands.push(pool.demand(&request.memory));
        }
        if let (Some(pool), Some(count)) = (&self.cpus, request.cpu_count()) {
            demands.push(pool.demand(count));
        }
        if let Some(pool) = &self.devices {
            for (resource, count) in &request.devices {
                demands.push(pool.demand(pod, container, resource, as_count(*count))?);
            }
        }
        manager.align(&demands)
    }
}
