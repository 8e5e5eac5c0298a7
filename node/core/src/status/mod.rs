//! A pod's status, from its spec, its actual state and the agent's (`pkg/kubelet/kubelet_pods.go`,
//! `pkg/kubelet/status/generate.go`).

mod conditions;
mod container;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Container as Spec, ContainerState, ContainerStatus, ContainerUser, HostIP, Pod, PodIP, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use xebec_api::typed::enums::{PodConditionType, PodPhase};

use crate::{
    actual::Actual,
    device_health::PodHealth,
    plan::{Cause, Intent, WorkerState},
    pod, pod_level, resize, restart_all,
    runtime_features::HandlerFeatures,
    termination,
};

/// A resize that is granted, and that not all containers have yet.
pub const RESIZE_IN_PROGRESS: &str = PodConditionType::PodResizeInProgress.as_str();
/// The reason of a pod that ran longer than `activeDeadlineSeconds`.
pub const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";
/// A resize that the node cannot grant now.
pub const RESIZE_PENDING: &str = PodConditionType::PodResizePending.as_str();

/// Facts about the host that a pod's status repeats.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// The node's address.
    pub ip: String,
    /// The scheme of container IDs.
    pub runtime_name: String,
}

/// Everything a status is made from.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// The pod, with the status the API server has.
    pub pod: &'a Pod,
    /// Where it is headed.
    pub intent: Intent,
    /// The actual state.
    pub actual: &'a Actual,
    /// Probe results, back-offs and waiting reasons, which the runtime does not have.
    pub worker_state: &'a WorkerState,
    /// What only the status needs.
    pub details: &'a Details,
    /// The node's address and its runtime's name.
    pub host: &'a Host,
    /// The transition time of conditions that change.
    pub now: Timestamp,
}

/// What a worker has looked up or decided only for the status.
#[derive(Debug, Clone, Default)]
pub struct Details {
    /// The identities that the runtime reports, by container ID.
    pub users: BTreeMap<String, Option<ContainerUser>>,
    /// The features of the pod's runtime handler.
    pub handler: HandlerFeatures,
    /// Why the spec's resources are not the allocated ones.
    pub resize_pending: Option<resize::Refusal>,
    /// The generation of the pod that asked for those.
    pub resize_generation: Option<i64>,
    /// Why a container has not taken its allocated resources.
    pub resize_error: Option<String>,
    /// The node's address of the other family.
    pub secondary_host_ip: Option<String>,
    /// A hollow node's own address is no valid endpoint, so its host-network pods show their sandbox's.
    pub is_hollow: bool,
    /// The health of the containers' devices.
    pub devices: PodHealth,
}

/// Whether `computed` shows a hollow node that is still making the containers of a running pod again. They end with its agent,
/// while the real ones that they stand for do not, so that status is not to be reported.
pub fn is_hollow_restart(pod: &Pod, details: &Details, computed: &PodStatus) -> bool {
    details.is_hollow
        && PodPhase::of(pod) == Some(PodPhase::Running)
        && computed.phase.as_deref() == Some(PodPhase::Pending.as_str())
}

/// Computes the status. Invariant: times of conditions change only with the conditions, so that an unchanged pod has an
/// unchanged status.
pub fn pod_status(inputs: &Inputs<'_>) -> PodStatus {
    let Inputs { pod, details, .. } = *inputs;
    let old = pod.status.clone().unwrap_or_default();
    let statuses = |specs: &[Spec]| specs.iter().map(|spec| container::status(inputs, spec)).collect::<Vec<_>>();
    let inits = statuses(pod::init_containers(pod));
    let mut mains = statuses(&pod::spec(pod).containers);
    let mut ephemeral: Vec<_> =
        statuses(&pod::ephemeral_containers(pod)).into_iter().map(container::as_ephemeral).collect();

    let phase = phase(inputs, &mains, &inits);
    let conditions = conditions::all(inputs, phase, &mains, &inits, &old);
    for list in [&mut mains, &mut ephemeral] {
        list.sort_by(|a, b| a.name.cmp(&b.name));
    }

    let host_ips: Vec<String> = [&inputs.host.ip].into_iter().chain(&details.secondary_host_ip).cloned().collect();
    let mut status = PodStatus {
        phase: Some(phase.to_string()),
        conditions: Some(conditions),
        container_statuses: Some(mains),
        init_container_statuses: (!inits.is_empty()).then_some(inits),
        ephemeral_container_statuses: (!ephemeral.is_empty()).then_some(ephemeral),
        qos_class: old.qos_class.or_else(|| Some(pod::qos_class(pod).to_owned())),
        allocated_resources: pod_level::allocated(pod),
        resources: Some(pod_level::actual(inputs, phase == PodPhase::Running)),
        start_time: old.start_time.or(Some(Time(inputs.now))),
        observed_generation: pod.metadata.generation,
        host_ip: Some(inputs.host.ip.clone()),
        host_ips: Some(host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        ..old
    };
    if let Intent::Terminate { cause: Cause::Deadline, .. } = inputs.intent {
        status.reason = Some(DEADLINE_EXCEEDED.into());
        status.message = Some("Pod was active on the node longer than the specified deadline".into());
    }

    let ips = match inputs.actual.sandboxes.first() {
        _ if pod::host_network(pod) && !details.is_hollow => host_ips,
        Some(sandbox) if sandbox.ready => sandbox.ips.clone(),
        // Until its sandbox is stopped, a pod still has its address; one that ends shows its last.
        Some(sandbox) if !inputs.worker_state.history.stopped_sandboxes.contains(&sandbox.id) => return status,
        _ if inputs.intent != Intent::Run => return status,
        _ => Vec::new(),
    };
    status.pod_ip = ips.first().cloned();
    status.pod_ips = (!ips.is_empty()).then(|| ips.into_iter().map(|ip| PodIP { ip }).collect());
    status
}

/// What upstream's event says of a container in back-off (`doBackOff`, `pkg/kubelet/kuberuntime`).
pub fn back_off_event(pod: &Pod, container: &str) -> String {
    let name = pod::name(pod);
    let namespace = pod::namespace(pod);
    let uid = pod::uid(pod);
    format!("Back-off restarting failed container {container} in pod {name}_{namespace}({uid})")
}

/// What upstream says of a container in back-off, in its status.
pub fn back_off_message(pod: &Pod, container: &str, delay: jiff::SignedDuration) -> String {
    let delay = delay.as_secs();
    let delay = if delay >= 60 { format!("{}m{}s", delay / 60, delay % 60) } else { format!("{delay}s") };
    let name = pod::name(pod);
    let namespace = pod::namespace(pod);
    let uid = pod::uid(pod);
    format!("back-off {delay} restarting failed container={container} pod={name}_{namespace}({uid})")
}

fn exit_code(status: &ContainerStatus) -> Option<i32> {
    let of = |state: &Option<ContainerState>| state.as_ref()?.terminated.as_ref().map(|ended| ended.exit_code);
    let waits = status.state.as_ref().is_some_and(|state| state.waiting.is_some());
    of(&status.state).or(if waits { of(&status.last_state) } else { None })
}

fn phase(inputs: &Inputs<'_>, mains: &[ContainerStatus], inits: &[ContainerStatus]) -> PodPhase {
    if let Some(stored) = PodPhase::of(inputs.pod)
        && stored.is_terminal()
    {
        return stored;
    }

    let is_running = |status: &ContainerStatus| status.state.as_ref().is_some_and(|state| state.running.is_some());
    let stopped = mains.iter().filter(|status| !is_running(status)).filter_map(exit_code);
    let mut ended = 0;
    let mut succeeded = 0;
    for code in stopped {
        ended += 1;
        succeeded += usize::from(code == 0);
    }
    let running = mains.iter().filter(|status| is_running(status)).count();

    if let Intent::Terminate { cause, .. } = inputs.intent
        && inputs.actual.is_stopped()
    {
        let mut newest = mains.iter().filter_map(|status| inputs.actual.newest(&status.name));
        let has_succeeded = cause != Cause::Deadline
            && !newest.any(|found| inputs.worker_state.is_superseded(found))
            && inputs.pod.status.as_ref().and_then(|status| status.reason.as_deref()) != Some(DEADLINE_EXCEEDED)
            && !termination::is_recorded(inputs.pod)
            && succeeded == mains.len()
            && ended == mains.len();
        return if has_succeeded { PodPhase::Succeeded } else { PodPhase::Failed };
    }

    let specs = pod::init_containers(inputs.pod);
    let initializing = specs.iter().zip(inits).filter(|(spec, _)| !pod::is_sidecar(spec)).any(|(_, s)| !s.ready);
    let initializes_again = restart_all::is_possible(inputs.pod)
        && specs.iter().zip(inits).any(|(spec, status)| !pod::is_sidecar(spec) && is_running(status));
    if (initializing && running == 0 && ended == 0) || initializes_again || running + ended < mains.len() {
        return PodPhase::Pending;
    }
    PodPhase::Running
}

#[cfg(test)]
mod tests;
