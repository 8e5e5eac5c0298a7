//! Resizing a pod's own `spec.resources` (KEP-5419), and the resources in its status.
//!
//! Pod-level resources are *allocated* when the node grants them, and *applied* when the pod's cgroup has them. In between, the
//! cgroup has the larger of both, and each container that inherits a limit is resized. So each container's record names the
//! pod-level resources from which it has inherited.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container as Spec, Pod, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use serde_json::{Value, json};
use xebec_api::pod_resources;

use crate::{actual::Container, memory_qos::PAGE_BYTES, plan::WorkerState, pod, resize, resources, status::Inputs};

/// The key of the pod-level resources in a container's record. Earlier releases skip it.
const RECORD_KEY: &str = "pod";
/// The CPU amounts that stand for a cgroup's least weight and least quota. Smaller ones have the same.
const CPU_REQUEST_MILLI_MIN: i64 = 2;
const CPU_LIMIT_MILLI_MIN: i64 = 10;

/// The pod-level resources of a spec; empty if it has none.
pub fn of(pod: &Pod) -> ResourceRequirements {
    pod::spec(pod).resources.clone().unwrap_or_default()
}

/// Gives a spec these pod-level resources.
pub(crate) fn set(pod: &mut Pod, resources: &ResourceRequirements) {
    let is_set = *resources != ResourceRequirements::default();
    pod.spec.get_or_insert_default().resources = is_set.then(|| resources.clone());
}

/// A container's [`resize::text`], with the resources of its pod.
pub fn container_record(pod: &Pod, spec: &Spec) -> String {
    let mut record = json!(ResourceRequirements { claims: None, ..spec.resources.clone().unwrap_or_default() });
    record[RECORD_KEY] = json!(of(pod));
    record.to_string()
}

/// The pod-level resources in a [`container_record`]; `None` if an earlier release wrote it.
pub(crate) fn in_record(record: &str) -> Option<ResourceRequirements> {
    let record: Value = serde_json::from_str(record).ok()?;
    serde_json::from_value(record.get(RECORD_KEY)?.clone()).ok()
}

/// Whether a container inherits its limit of a resource, and its pod has another one by now.
pub(crate) fn changes_limit(pod: &Pod, spec: &Spec, found: &Container, worker_state: &WorkerState, name: &str) -> bool {
    let Some(applied) = &worker_state.pod_resources else { return false };
    let wanted = resources::own_limit(&pod::spec(pod).resources, name);
    // A limit cannot be removed.
    if wanted.is_none() || resources::own_limit(&spec.resources, name).is_some() {
        return false;
    }

    let resized = worker_state.resized.get(&found.id).and_then(|record| in_record(record));
    let inherited = resized.or_else(|| in_record(&found.resources)).or_else(|| Some(applied.clone()));
    resources::own_limit(&inherited, name) != wanted
}

/// Whether the pod's cgroup is yet to get the allocated pod-level resources.
pub fn is_due(pod: &Pod, worker_state: &WorkerState) -> bool {
    worker_state.pod_resources.as_ref().is_some_and(|applied| *applied != of(pod))
}

/// The pod's `status.allocatedResources`.
pub(crate) fn allocated(pod: &Pod) -> Option<BTreeMap<String, Quantity>> {
    total(&resources::resource_fields(pod), "requests")
}

/// The pod's `status.resources`. Until it runs those are its totals, and then what its cgroup has.
pub(crate) fn actual(inputs: &Inputs<'_>, is_running: bool) -> ResourceRequirements {
    if !is_running {
        totals(inputs.pod)
    } else if resize::is_due(inputs.pod, inputs.actual, inputs.worker_state) {
        in_cgroup(&resize::as_running(inputs.pod, inputs.actual, inputs.worker_state))
    } else {
        in_cgroup(inputs.pod)
    }
}

/// The pod-level resources, with the amounts that a kubelet reads back from the pod's cgroup.
fn in_cgroup(pod: &Pod) -> ResourceRequirements {
    let ResourceRequirements { requests, limits, .. } = totals(pod);
    let mut requests = requests.unwrap_or_default();
    let mut shown = of(pod);

    if let Some(cpu) = requests.remove("cpu")
        && resources::milli_value(&cpu) > CPU_REQUEST_MILLI_MIN
    {
        shown.requests.get_or_insert_default().insert("cpu".to_owned(), cpu);
    }
    if let Some(memory) = requests.remove("memory") {
        shown.requests.get_or_insert_default().entry("memory".to_owned()).or_insert(memory);
    }

    if let Some(cpu) = limits.unwrap_or_default().remove("cpu")
        && resources::pod_limit(pod, "cpu").is_some_and(|milli| milli > CPU_LIMIT_MILLI_MIN)
    {
        shown.limits.get_or_insert_default().insert("cpu".to_owned(), cpu);
    }
    if let Some(bytes) = resources::pod_limit(pod, "memory") {
        let whole_pages = resources::binary_quantity(bytes / PAGE_BYTES * PAGE_BYTES);
        shown.limits.get_or_insert_default().insert("memory".to_owned(), whole_pages);
    }
    shown
}

fn totals(pod: &Pod) -> ResourceRequirements {
    let fields = resources::resource_fields(pod);
    ResourceRequirements { requests: total(&fields, "requests"), limits: total(&fields, "limits"), claims: None }
}

fn total(fields: &Value, list: &str) -> Option<BTreeMap<String, Quantity>> {
    let amounts = pod_resources::of_pod(fields, list);
    (!amounts.is_empty())
        .then(|| amounts.into_iter().map(|(name, amount)| (name, Quantity(amount.to_string()))).collect())
}
