//! The restart rule `RestartAllContainers` (KEP-5532): one container's exit starts the pod again in its sandbox.
//!
//! At that exit, every init and regular container that the pod has becomes *superseded*. The plan kills the superseded ones that
//! run, without a grace period, and then starts the pod as if it had no containers, from its first init container on.
//!
//! - A superseded container's exit asks for no restart, so the kills cause no further one.
//! - Upstream removes the containers. Here they stay like any that has exited, with their logs, last states and restart counts.
//! - Only a container whose exit matches its rule backs off. The others have not failed.
//! - The shell saves the superseded IDs before it kills. An agent that restarts earlier finds the exit again.

use k8s_openapi::api::core::v1::{Container as Spec, Pod};

use crate::{
    actual::{Actual, Container, State},
    plan::WorkerState,
    pod,
};

/// The pod's condition during such a restart.
pub(crate) const CONDITION: &str = "AllContainersRestarting";
pub(crate) const ACTION: &str = "RestartAllContainers";

/// Whether any container of the pod has such a rule.
pub fn is_possible(pod: &Pod) -> bool {
    pod::containers(pod).flat_map(|spec| spec.restart_policy_rules.iter().flatten()).any(|rule| rule.action == ACTION)
}

/// Whether an exit with this code restarts all containers.
pub(crate) fn is_asked_by(spec: &Spec, exit_code: i32) -> bool {
    pod::restart_rule(spec, exit_code).is_some_and(|rule| rule.action == ACTION)
}

/// Supersedes the pod's containers if one has exited and asks for that, and returns its name.
pub fn begin<'a>(pod: &'a Pod, actual: &Actual, worker_state: &mut WorkerState) -> Option<&'a str> {
    let asks = |spec: &Spec, found: &Container| {
        found.state == State::Exited
            && is_asked_by(spec, found.exit_code)
            && !worker_state.is_superseded(found)
            // The agent has killed it to restart it alone, as for a resize.
            && !worker_state.history.restarts_due.contains(&found.id)
    };
    let source = pod::containers(pod).find(|spec| actual.newest(&spec.name).is_some_and(|found| asks(spec, found)))?;

    worker_state.superseded = restartable(pod, actual).map(|found| found.id.clone()).collect();
    Some(source.name.as_str())
}

/// Whether a restart has begun, and has created no container yet.
pub(crate) fn is_in_progress(pod: &Pod, actual: &Actual, worker_state: &WorkerState) -> bool {
    !worker_state.superseded.is_empty() && restartable(pod, actual).all(|found| worker_state.is_superseded(found))
}

/// All but the ephemeral containers.
fn restartable<'a>(pod: &'a Pod, actual: &'a Actual) -> impl Iterator<Item = &'a Container> {
    actual.containers.iter().filter(move |found| pod::container(pod, &found.name).is_some())
}
