//! Changing the resources of running containers (KEP-1287).

use k8s_openapi::api::core::v1::{Container as Spec, Pod, ResourceRequirements};

use crate::plan::WorkerState;
pub use live::resize::{Refusal, Step, text};
use live::{
    actual::{Actual, Container},
    plan::History,
};

/// The resources that a container runs with; `None` if its annotation is missing.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn current(found: &Container, worker_state: &WorkerState) -> Option<ResourceRequirements> {
    live::resize::current(found, &worker_state.complete(History::default()))
}

/// The step for one container.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn step(spec: &Spec, found: &Container, worker_state: &WorkerState) -> Step {
    live::resize::step(&Pod::default(), spec, found, &worker_state.complete(History::default()))
}

/// Whether any running container of a pod is to get other resources.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn is_due(pod: &Pod, actual: &Actual, worker_state: &WorkerState) -> bool {
    live::resize::is_due(pod, actual, &worker_state.complete(History::default()))
}

/// The pod with the resources that its running containers have now, where its spec may ask for others.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn as_running(pod: &Pod, actual: &Actual, worker_state: &WorkerState) -> Pod {
    live::resize::as_running(pod, actual, &worker_state.complete(History::default()))
}

/// Rejects a resize that does not fit beside the other pods, given the node's allocatable CPU and memory.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn refusal<'a>(pod: &Pod, others: impl IntoIterator<Item = &'a Pod>, node: [i64; 2]) -> Option<Refusal> {
    live::resize::refusal(pod, pod, &Vec::from_iter(others), &[], node)
}

/// As [`refusal`], after the deferred resizes that precede this one and fit have had their part. `others` have their allocated
/// resources; `latest` has the node's pods with their desired resources and their status.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn refusal_in_turn(
    desired: &Pod,
    allocated: &Pod,
    others: &[&Pod],
    latest: &[&Pod],
    node: [i64; 2],
) -> Option<Refusal> {
    live::resize::refusal(desired, allocated, others, latest, node)
}
