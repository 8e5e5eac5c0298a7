//! The status of one container.

use k8s_openapi::{
    api::core::v1::{
        Container as Spec, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
        ContainerStatus, VolumeMount, VolumeMountStatus,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};

use super::{Details, Inputs, back_off_message};
use crate::{
    actual::{Container, State},
    device_health, lost_containers,
    plan::Intent,
    pod, resize,
};

/// The termination messages of a pod, of which each container has an equal part.
const POD_MESSAGES_BYTES_MAX: usize = 12 << 10;

pub(super) fn status(inputs: &Inputs<'_>, spec: &Spec) -> ContainerStatus {
    let mounts: Vec<_> = spec.volume_mounts.iter().flatten().map(|mount| mount_status(inputs.details, mount)).collect();
    let old = pod::container_status(inputs.pod, &spec.name);
    let mut status = ContainerStatus {
        name: spec.name.clone(),
        restart_count: old.map_or(0, |old| old.restart_count),
        image: spec.image.clone().unwrap_or_default(),
        started: Some(false),
        allocated_resources_status: inputs.details.devices.get(&spec.name).map(device_health::resource_statuses),
        volume_mounts: (!mounts.is_empty()).then_some(mounts),
        ..Default::default()
    };
    let Some(found) = inputs.actual.newest(&spec.name) else {
        let last_state = old.and_then(|old| old.last_state.clone());
        if pod::runs_to_completion(inputs.pod, spec) && is_past_initialization(inputs) {
            return ContainerStatus { state: Some(completed_unobserved()), ready: true, last_state, ..status };
        }
        return ContainerStatus { state: Some(not_started(inputs, spec)), last_state, ..status };
    };

    if !found.image.is_empty() {
        status.image.clone_from(&found.image);
    }
    status.image_id.clone_from(&found.image_id);

    // The count does not fall when a later run is removed. That of a running container names its log, so it is the runtime's.
    let count = i32::try_from(found.restart_count).unwrap_or(i32::MAX);
    status.restart_count = if found.state == State::Running { count } else { count.max(status.restart_count) };

    status.container_id = Some(format!("{}://{}", inputs.host.runtime_name, found.id));
    status.user = inputs.details.users.get(&found.id).cloned().flatten();
    status.allocated_resources = spec.resources.as_ref().and_then(|allocated| allocated.requests.clone());
    status.resources = Some(spec.resources.clone().unwrap_or_default());
    let previous = inputs.actual.previous(&spec.name).filter(|previous| previous.state == State::Exited);
    status.last_state = previous.map(|previous| terminated(inputs, previous));

    let runs_to_completion = pod::runs_to_completion(inputs.pod, spec);
    let is_superseded = inputs.worker_state.is_superseded(found);
    match found.state {
        State::Running => {
            let has_sandbox = inputs.actual.sandbox().is_some_and(|sandbox| sandbox.id == found.sandbox_id);
            status.started = Some(inputs.worker_state.started(spec, &found.id));
            status.ready =
                has_sandbox && !is_superseded && !runs_to_completion && inputs.worker_state.ready(spec, &found.id);
            status.resources = resize::current(found, inputs.worker_state);
            let running = Some(ContainerStateRunning { started_at: found.started_at.map(Time) });
            status.state = Some(ContainerState { running, ..Default::default() });
        }
        State::Created | State::Unknown => status.state = Some(not_started(inputs, spec)),
        State::Exited => {
            status.ready = runs_to_completion && !is_superseded && found.exit_code == 0;
            status.state = Some(terminated(inputs, found));
            if inputs.intent == Intent::Run
                && inputs.worker_state.restarts(inputs.pod, spec, found)
                && let Some(waits) = waits_to_restart(inputs, spec, found)
            {
                status.last_state = status.state.replace(waits);
            }
        }
    }
    status
}

/// An ephemeral container has no probes.
pub(super) fn as_ephemeral(status: ContainerStatus) -> ContainerStatus {
    ContainerStatus { ready: false, started: None, ..status }
}

fn mount_status(details: &Details, mount: &VolumeMount) -> VolumeMountStatus {
    let read_only = mount.read_only.filter(|read_only| *read_only);
    let recursive = if details.handler.is_recursive_read_only(mount) { "Enabled" } else { "Disabled" };
    VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only,
        recursive_read_only: read_only.map(|_| recursive.to_owned()),
    }
}

fn not_started(inputs: &Inputs<'_>, spec: &Spec) -> ContainerState {
    // It may have run unobserved. One behind an unfinished init container cannot have (upstream's `TerminatePod`).
    let is_first = pod::init_containers(inputs.pod).first().is_some_and(|first| first.name == spec.name);
    let is_ephemeral = pod::container(inputs.pod, &spec.name).is_none();
    if inputs.intent != Intent::Run
        && inputs.actual.is_stopped()
        && !is_ephemeral
        && (is_first || has_initialized(inputs))
    {
        return ContainerState { terminated: Some(lost_containers::unknown_end()), ..Default::default() };
    }

    match inputs.worker_state.waiting.get(&spec.name) {
        Some((reason, message)) if inputs.pod.metadata.deletion_timestamp.is_none() => {
            waiting(reason, Some(message.clone()))
        }
        _ if pod::init_containers(inputs.pod).is_empty() => waiting("ContainerCreating", None),
        _ => waiting("PodInitializing", None),
    }
}

fn waits_to_restart(inputs: &Inputs<'_>, spec: &Spec, found: &Container) -> Option<ContainerState> {
    let ended_at = found.finished_at.unwrap_or(found.created_at);
    if let Some((_, delay)) = inputs.worker_state.backoff.wait(&spec.name, ended_at, inputs.now)
        && inputs.worker_state.backs_off(inputs.pod, spec, found)
    {
        return Some(waiting("CrashLoopBackOff", Some(back_off_message(inputs.pod, &spec.name, delay))));
    }
    match inputs.worker_state.waiting.get(&spec.name) {
        Some((reason, message)) => Some(waiting(reason, Some(message.clone()))),
        None if inputs.worker_state.is_superseded(found) => Some(waiting("RestartingAllContainers", None)),
        // The agent has killed it to restart it. The API server would take this exit as final, and reject the next run.
        None if !pod::restarts(inputs.pod, spec, found.exit_code) => Some(not_started(inputs, spec)),
        None => None,
    }
}

/// Whether every init container has succeeded, or a regular container has been created.
fn has_initialized(inputs: &Inputs<'_>) -> bool {
    let newest = |spec: &Spec| inputs.actual.newest(&spec.name);
    let is_done = |spec: &Spec| {
        newest(spec).is_some_and(|found| pod::is_sidecar(spec) || found.state == State::Exited && found.exit_code == 0)
    };
    pod::init_containers(inputs.pod).iter().all(is_done)
        || pod::spec(inputs.pod).containers.iter().any(|spec| newest(spec).is_some())
}

/// Whether the newest sandbox has a regular container. No init container runs there any more.
fn is_past_initialization(inputs: &Inputs<'_>) -> bool {
    let Some(sandbox) = inputs.actual.sandboxes.first() else { return false };
    let mains = &pod::spec(inputs.pod).containers;
    let mut created = mains.iter().filter_map(|spec| inputs.actual.newest_in(&spec.name, &sandbox.id));
    created.any(|found| !inputs.worker_state.is_superseded(found))
}

/// The end of an init container that was removed from the runtime, if no stored status has it. A static pod has none.
fn completed_unobserved() -> ContainerState {
    let terminated = ContainerStateTerminated {
        reason: Some("Completed".into()),
        message: Some("The init container is no longer in the runtime, and the pod is initialized".into()),
        ..Default::default()
    };
    ContainerState { terminated: Some(terminated), ..Default::default() }
}

fn waiting(reason: &str, message: Option<String>) -> ContainerState {
    let waiting = ContainerStateWaiting { reason: Some(reason.to_owned()), message };
    ContainerState { waiting: Some(waiting), ..Default::default() }
}

fn terminated(inputs: &Inputs<'_>, found: &Container) -> ContainerState {
    let reason = match (found.reason.as_str(), found.exit_code) {
        ("", 0) => "Completed",
        ("", _) => "Error",
        (given, _) => given,
    };

    let spec = pod::spec(inputs.pod);
    let containers = pod::containers(inputs.pod).count() + spec.ephemeral_containers.iter().flatten().count();
    let message = &found.message[..found.message.floor_char_boundary(POD_MESSAGES_BYTES_MAX / containers.max(1))];

    let terminated = ContainerStateTerminated {
        exit_code: found.exit_code,
        reason: Some(reason.to_owned()),
        message: (!message.is_empty()).then(|| message.to_owned()),
        started_at: found.started_at.map(Time),
        finished_at: found.finished_at.map(Time),
        container_id: Some(format!("{}://{}", inputs.host.runtime_name, found.id)),
        signal: None,
    };
    ContainerState { terminated: Some(terminated), ..Default::default() }
}
