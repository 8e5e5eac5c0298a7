//! Containers that a pod's status names and the runtime no longer has, as after `crictl rm` or the loss of its state.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, ContainerStatus, Pod};

use crate::{
    actual::{Actual, Container, State},
    pod,
};

/// Adds the lost containers as exited ones, so that none runs twice against its policy and no restart count falls.
pub fn restore(pod: &Pod, actual: Actual) -> Actual {
    let mut containers = actual.containers.clone();
    for status in pod::container_statuses(pod) {
        for state in [&status.state, &status.last_state].into_iter().flatten() {
            let Some(lost) = rebuild(status, state, &actual) else { continue };
            let known: Vec<&Container> = containers.iter().filter(|each| each.name == lost.name).collect();

            // Only the last two runs are shown; an earlier one was removed on purpose.
            let later_runs = known.iter().filter(|each| each.restart_count >= lost.restart_count).count();
            if later_runs < 2 && known.iter().all(|each| each.id != lost.id && each.restart_count != lost.restart_count)
            {
                containers.push(lost);
            }
        }
    }

    Actual::new(actual.sandboxes, containers)
}

/// The end of a container that was not observed.
pub(crate) fn unknown_end() -> ContainerStateTerminated {
    ContainerStateTerminated {
        exit_code: 137,
        reason: Some("ContainerStatusUnknown".into()),
        message: Some("The container could not be located when the pod was terminated".into()),
        ..Default::default()
    }
}

fn rebuild(status: &ContainerStatus, state: &ContainerState, actual: &Actual) -> Option<Container> {
    let end = match &state.running {
        Some(run) => ContainerStateTerminated {
            container_id: status.container_id.clone(),
            started_at: run.started_at.clone(),
            ..unknown_end()
        },
        None => state.terminated.clone()?,
    };

    let is_previous = end.container_id != status.container_id;
    let started_at = end.started_at.map(|time| time.0);
    let created_at = started_at.unwrap_or(Timestamp::UNIX_EPOCH);
    let sandbox = actual.sandboxes.iter().find(|sandbox| sandbox.created_at.as_second() <= created_at.as_second());

    Some(Container {
        id: end.container_id?.split_once("://")?.1.to_owned(),
        name: status.name.clone(),
        sandbox_id: sandbox.map(|sandbox| sandbox.id.clone()).unwrap_or_default(),
        restart_count: u32::try_from(status.restart_count).ok()?.checked_sub(is_previous.into())?,
        hash: String::new(),
        resources: String::new(),
        state: State::Exited,
        created_at,
        started_at,
        finished_at: end.finished_at.map(|time| time.0),
        exit_code: end.exit_code,
        reason: end.reason.unwrap_or_default(),
        message: end.message.unwrap_or_default(),
        image: status.image.clone(),
        image_id: status.image_id.clone(),
    })
}
