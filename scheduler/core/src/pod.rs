//! What the scheduler needs to know of a pod, worked out once.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PodAffinityTerm, PodSpec};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use xebec_api::typed::enums::{PodConditionType, is_sidecar};
use xebec_cached_pod::{Allocation, CachedPod};

use crate::node::NodeInfo;
use crate::resources::{Resources, held_requests, is_resize_infeasible, scored_requests};
use crate::selector::{Labels, Selector};

/// The scheduler's name in `spec.schedulerName` if none is given.
pub(crate) const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// The pod's `schedulerName`.
pub fn profile_name(spec: &PodSpec) -> &str {
    spec.scheduler_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(DEFAULT_SCHEDULER)
}

/// Whether the pod must not be scheduled yet (`spec.schedulingGates`, KEP-3521).
pub fn is_gated(spec: &PodSpec) -> bool {
    spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty())
}

/// Whether a change of the pod may change a decision. Most of its status does not.
pub fn affects_scheduling(old: &CachedPod, new: &CachedPod) -> bool {
    let has_same_spec = old.node_name == new.node_name && (Arc::ptr_eq(&old.spec, &new.spec) || old.spec == new.spec);
    if !has_same_spec || old.metadata.labels != new.metadata.labels {
        return true;
    }
    if Arc::ptr_eq(&old.allocation, &new.allocation) && is_resize_infeasible(old) == is_resize_infeasible(new) {
        return false;
    }

    held_requests(old) != held_requests(new)
        || old.allocation.resource_claims != new.allocation.resource_claims
        || (old.allocation.extended_resource_claim.is_some() && new.allocation.extended_resource_claim.is_none())
}

/// A port of the host a pod occupies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostPort {
    pub(crate) protocol: String,
    pub(crate) port: i32,
    pub(crate) address: String,
}

impl HostPort {
    /// Two occupy the same port if protocol and number agree and the addresses overlap (`HostPortInfo`).
    pub(crate) fn conflicts(&self, taken: &imbl::OrdMap<Self, u32>) -> bool {
        let on = |address: &str| Self { address: address.to_owned(), ..self.clone() };
        if self.address == "0.0.0.0" {
            return taken
                .get_next(&on(""))
                .is_some_and(|(other, _)| other.protocol == self.protocol && other.port == self.port);
        }
        taken.contains_key(self) || taken.contains_key(&on("0.0.0.0"))
    }
}

/// An affinity term, its namespaces and selector resolved against the pod that has it.
#[derive(Clone, Debug)]
pub(crate) struct Term {
    pub(crate) topology_key: String,
    namespaces: BTreeSet<String>,
    namespace_selector: Option<Selector>,
    pub(crate) selector: Selector,
    pub(crate) weight: i64,
    /// Equal for terms that mean the same: terms are counted by it.
    pub(crate) identity: String,
}

impl Term {
    fn new(term: &PodAffinityTerm, namespace: &str, weight: i64) -> Self {
        // The API server has merged `matchLabelKeys` into the selector, with the labels that the pod was created with.
        let selector = Selector::from_labels(term.label_selector.as_ref());
        let mut namespaces: BTreeSet<String> = term.namespaces.iter().flatten().cloned().collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.insert(namespace.to_owned());
        }
        let namespace_selector = term.namespace_selector.as_ref().map(|selector| Selector::from_labels(Some(selector)));
        let identity = format!("{weight} {} {namespaces:?} {namespace_selector:?} {selector:?}", term.topology_key);
        Self { topology_key: term.topology_key.clone(), namespaces, namespace_selector, selector, weight, identity }
    }

    /// The only namespaces in which it can match; `None` if it has a namespace selector.
    pub(crate) fn listed_namespaces(&self) -> Option<&BTreeSet<String>> {
        self.namespace_selector.is_none().then_some(&self.namespaces)
    }

    /// Whether the term matches a pod with these labels, in a namespace with these labels.
    pub(crate) fn matches(&self, namespace: &str, namespace_labels: &Labels, labels: &Labels) -> bool {
        let namespace_fits = self.namespaces.contains(namespace)
            || self.namespace_selector.as_ref().is_some_and(|selector| selector.matches(namespace_labels));
        namespace_fits && self.selector.matches(labels)
    }
}

/// A pod as the scheduler sees it.
#[derive(Clone, Debug)]
pub struct PodInfo {
    /// `metadata.uid`.
    pub uid: String,
    /// `metadata.namespace`.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
    /// `spec.priority`, 0 if absent.
    pub priority: i32,
    /// Being deleted.
    pub terminating: bool,
    /// What it occupies.
    pub requests: Resources,
    /// CPU (thousandths) and memory (bytes) as scoring counts them.
    pub scored: (i64, i64),
    /// `spec.preemptionPolicy` is `Never`.
    pub never_preempts: bool,
    /// `status.startTime`; the end of time if it has not started.
    pub(crate) started: Timestamp,
    /// A scheduler has marked it as a victim.
    pub(crate) is_preempted: bool,
    pub(crate) labels: Arc<Labels>,
    /// Its controller is of a kind whose pods are spread by default.
    pub(crate) is_replica: bool,
    pub(crate) ports: Box<[HostPort]>,
    pub(crate) affinity: Terms,
    pub(crate) anti_affinity: Terms,
    /// Preferred terms; weights of anti-affinity are negative.
    pub(crate) preferred: Terms,
    /// `spec.nodeName`, for the `NodeName` filter. Not kept for a placed pod.
    pub(crate) requested_node: Option<Box<str>>,
    /// Of a pending pod, the extended resources that a DeviceClass provides.
    pub(crate) device_resources: Box<[String]>,
    /// Lacks the fields that [`CachedPod::spec`] lacks.
    pub(crate) spec: Arc<PodSpec>,
    pub(crate) allocation: Arc<Allocation>,
}

impl PodInfo {
    /// Precomputes what the filters and scores read of a pod.
    #[doc(hidden)]
    pub fn of(pod: &CachedPod) -> Self {
        Self::with_labels(pod, Arc::new(pod.metadata.labels.clone().unwrap_or_default()))
    }

    /// As [`Self::of`], with an existing copy of the pod's labels.
    pub(crate) fn with_labels(pod: &CachedPod, labels: Arc<Labels>) -> Self {
        let spec = &pod.spec;
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let (affinity, anti_affinity, preferred) = terms(spec, &namespace);

        Self {
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            name: pod.metadata.name.clone().unwrap_or_default(),
            priority: spec.priority.unwrap_or(0),
            terminating: pod.metadata.deletion_timestamp.is_some(),
            requests: held_requests(pod),
            scored: scored_requests(pod),
            never_preempts: spec.preemption_policy.as_deref() == Some("Never"),
            started: pod.status.start_time.unwrap_or(Timestamp::MAX),
            is_preempted: is_preempted(pod),
            is_replica: is_replica(pod),
            ports: ports(spec).into(),
            namespace,
            labels,
            affinity,
            anti_affinity,
            preferred,
            requested_node: pod.is_bound().then(|| pod.node_name.as_str().into()),
            device_resources: Box::default(),
            spec: Arc::clone(spec),
            allocation: Arc::clone(&pod.allocation),
        }
    }

    /// What it needs of a node's allocatable resources: its requests, less those that it gets from classes there.
    pub(crate) fn requests_on(&self, node: &NodeInfo) -> Cow<'_, Resources> {
        let mut requests = Cow::Borrowed(&self.requests);
        for name in self.device_resources.iter().filter(|name| node.lacks(name)) {
            requests.to_mut().scalar.remove(name);
        }
        requests
    }
}

fn is_preempted(pod: &CachedPod) -> bool {
    pod.status.conditions.iter().any(|condition| {
        PodConditionType::DisruptionTarget.is(&condition.type_)
            && condition.is_true()
            && &*condition.reason == "PreemptionByScheduler"
    })
}

fn is_replica(pod: &CachedPod) -> bool {
    pod.metadata.owner_references.iter().flatten().any(|owner| {
        let kind = (owner.api_version.as_str(), owner.kind.as_str());
        owner.controller == Some(true)
            && matches!(kind, ("v1", "ReplicationController") | ("apps/v1", "ReplicaSet" | "StatefulSet"))
    })
}

type Terms = Box<[Arc<Term>]>;

fn terms(spec: &PodSpec, namespace: &str) -> (Terms, Terms, Terms) {
    let term = |term: &PodAffinityTerm, weight: i64| Arc::new(Term::new(term, namespace, weight));
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.pod_affinity.as_ref());
    let anti = spec.affinity.as_ref().and_then(|affinity| affinity.pod_anti_affinity.as_ref());

    let mut preferred = Vec::new();
    let wanted = affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    for weighted in wanted.into_iter().flatten() {
        preferred.push(term(&weighted.pod_affinity_term, i64::from(weighted.weight)));
    }
    let unwanted = anti.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    for weighted in unwanted.into_iter().flatten() {
        preferred.push(term(&weighted.pod_affinity_term, -i64::from(weighted.weight)));
    }

    let required = affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    let forbidden = anti.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    (
        required.into_iter().flatten().map(|required| term(required, 1)).collect(),
        forbidden.into_iter().flatten().map(|forbidden| term(forbidden, 1)).collect(),
        preferred.into(),
    )
}

fn ports(spec: &PodSpec) -> Vec<HostPort> {
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|container| is_sidecar(container));
    let mut ports: Vec<_> = spec
        .containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.iter().flatten())
        .filter_map(|port| {
            let number = port.host_port.filter(|number| *number > 0)?;
            let address = port.host_ip.clone().filter(|address| !address.is_empty());
            Some(HostPort {
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
                port: number,
                address: address.unwrap_or_else(|| "0.0.0.0".to_owned()),
            })
        })
        .collect();

    ports.sort();
    ports.dedup();
    ports
}
