//! The conditions of a pod (`pkg/kubelet/status/generate.go`).

use k8s_openapi::{
    api::core::v1::{ContainerStatus, Pod, PodCondition, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use xebec_api::typed::enums::{ConditionStatus, PodConditionType, PodPhase};

use super::{Inputs, RESIZE_IN_PROGRESS, RESIZE_PENDING};
use crate::{pod, resize, restart_all};

const RESIZE_CONDITIONS: [&str; 2] = [RESIZE_PENDING, RESIZE_IN_PROGRESS];

#[derive(Clone)]
struct Condition {
    name: &'static str,
    holds: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

impl Condition {
    fn plain(name: PodConditionType, holds: bool) -> Self {
        Self { name: name.as_str(), holds, reason: None, message: None }
    }

    fn unmet(name: PodConditionType, reason: &'static str, message: Option<String>) -> Self {
        Self { name: name.as_str(), holds: false, reason: Some(reason), message }
    }
}

/// `mains` and `inits` are in the order of the spec.
pub(super) fn all(
    inputs: &Inputs<'_>,
    phase: PodPhase,
    mains: &[ContainerStatus],
    inits: &[ContainerStatus],
    old: &PodStatus,
) -> Vec<PodCondition> {
    let containers = containers_ready(inputs.pod, phase, mains, inits);
    let mut wanted = if phase.is_terminal() { Vec::new() } else { resizes(inputs) };
    wanted.extend([
        sandbox_ready(inputs),
        initialized(inputs.pod, phase, mains, inits),
        pod_ready(inputs.pod, old, &containers),
        containers,
        Condition::plain(PodConditionType::PodScheduled, true),
    ]);
    if restart_all::is_possible(inputs.pod) {
        wanted.push(all_restarting(inputs, phase));
    }
    merge(&wanted, old, inputs)
}

/// These two are absent unless they hold.
fn resizes(inputs: &Inputs<'_>) -> Vec<Condition> {
    let mut conditions = Vec::new();
    if let Some(resize::Refusal { reason, message }) = inputs.details.resize_pending.clone() {
        conditions.push(Condition { name: RESIZE_PENDING, holds: true, reason: Some(reason), message: Some(message) });
    }

    if inputs.worker_state.resize_refused.is_none() && resize::is_due(inputs.pod, inputs.actual, inputs.worker_state) {
        let message = inputs.details.resize_error.clone();
        conditions.push(Condition {
            name: RESIZE_IN_PROGRESS,
            holds: true,
            reason: message.is_some().then_some("Error"),
            message,
        });
    }
    conditions
}

fn sandbox_ready(inputs: &Inputs<'_>) -> Condition {
    const NAME: PodConditionType = PodConditionType::PodReadyToStartContainers;
    let sandboxes = &inputs.actual.sandboxes;
    let message = match sandboxes.first() {
        None => "no pod sandbox exists",
        Some(_) if sandboxes.iter().filter(|sandbox| sandbox.ready).count() > 1 => {
            "multiple pod sandboxes are ready and need to be reconciled"
        }
        Some(newest) if !newest.ready => "pod sandbox is not ready",
        Some(newest) if newest.ips.is_empty() && !pod::host_network(inputs.pod) => "pod sandbox has no IP address",
        Some(_) => return Condition::plain(NAME, true),
    };
    Condition::unmet(NAME, "PodSandboxNotReady", Some(message.to_owned()))
}

fn all_restarting(inputs: &Inputs<'_>, phase: PodPhase) -> Condition {
    let holds = !phase.is_terminal() && restart_all::is_in_progress(inputs.pod, inputs.actual, inputs.worker_state);
    let reason = match phase {
        PodPhase::Succeeded => Some("PodCompleted"),
        PodPhase::Failed => Some("PodFailed"),
        _ => holds.then_some("RestartAllContainersStarted"),
    };
    let message = holds.then(|| "container exited with restart policy rule".to_owned());
    Condition { name: restart_all::CONDITION, holds, reason, message }
}

fn initialized(pod: &Pod, phase: PodPhase, mains: &[ContainerStatus], inits: &[ContainerStatus]) -> Condition {
    const NAME: PodConditionType = PodConditionType::Initialized;
    let incomplete: Vec<&str> = pod::init_containers(pod)
        .iter()
        .zip(inits)
        .filter(|(spec, status)| if pod::is_sidecar(spec) { status.started != Some(true) } else { !status.ready })
        .map(|(spec, _)| spec.name.as_str())
        .collect();

    let stays = NAME.find_true(pod).is_some();
    if phase == PodPhase::Succeeded {
        Condition { reason: Some("PodCompleted"), ..Condition::plain(NAME, true) }
    } else if incomplete.is_empty() || stays || mains.iter().any(|status| status.container_id.is_some()) {
        Condition::plain(NAME, true)
    } else {
        Condition::unmet(
            NAME,
            "ContainersNotInitialized",
            Some(format!("containers with incomplete status: [{}]", incomplete.join(" "))),
        )
    }
}

fn containers_ready(pod: &Pod, phase: PodPhase, mains: &[ContainerStatus], inits: &[ContainerStatus]) -> Condition {
    const NAME: PodConditionType = PodConditionType::ContainersReady;
    let sidecars =
        pod::init_containers(pod).iter().zip(inits).filter(|(spec, _)| pod::is_sidecar(spec)).map(|(_, status)| status);
    let unready: Vec<&str> =
        sidecars.chain(mains).filter(|status| !status.ready).map(|status| status.name.as_str()).collect();

    // A pod that is deleted before all its containers were created keeps saying which ones it waited for.
    let was_pending =
        pod.metadata.deletion_timestamp.is_some() && mains.iter().any(|status| status.container_id.is_none());
    match phase {
        PodPhase::Succeeded => Condition::unmet(NAME, "PodCompleted", None),
        PodPhase::Failed if !was_pending => Condition::unmet(NAME, "PodFailed", None),
        _ if unready.is_empty() => Condition::plain(NAME, true),
        _ => Condition::unmet(
            NAME,
            "ContainersNotReady",
            Some(format!("containers with unready status: [{}]", unready.join(" "))),
        ),
    }
}

/// Readiness gates may keep a pod unready whose containers are ready (KEP-580).
fn pod_ready(pod: &Pod, old: &PodStatus, containers: &Condition) -> Condition {
    let objection = |gate: &str| match old.conditions.iter().flatten().find(|found| found.type_ == gate) {
        None => Some(format!("corresponding condition of pod readiness gate {gate:?} does not exist.")),
        Some(found) if ConditionStatus::True.is(&found.status) => None,
        Some(found) => Some(format!("the status of pod readiness gate {gate:?} is not \"True\", but {}", found.status)),
    };
    let objections: Vec<_> =
        pod::spec(pod).readiness_gates.iter().flatten().filter_map(|gate| objection(&gate.condition_type)).collect();

    if containers.holds && !objections.is_empty() {
        return Condition::unmet(PodConditionType::Ready, "ReadinessGatesNotReady", Some(objections.join(", ")));
    }
    Condition { name: PodConditionType::Ready.as_str(), ..containers.clone() }
}

fn merge(wanted: &[Condition], old: &PodStatus, inputs: &Inputs<'_>) -> Vec<PodCondition> {
    let old = old.conditions.as_deref().unwrap_or_default();
    let mut merged: Vec<PodCondition> = wanted
        .iter()
        .map(|condition| {
            let before = old.iter().find(|found| found.type_ == condition.name);
            let status = ConditionStatus::from(condition.holds);
            let since =
                before.filter(|found| status.is(&found.status)).and_then(|found| found.last_transition_time.clone());
            let since = since.unwrap_or(Time(inputs.now));
            let observed_generation = match condition.name {
                RESIZE_PENDING => inputs.details.resize_generation.or(inputs.pod.metadata.generation),
                restart_all::CONDITION => None,
                _ => inputs.pod.metadata.generation,
            };

            PodCondition {
                type_: condition.name.to_owned(),
                status: status.to_string(),
                reason: condition.reason.map(str::to_owned),
                message: condition.message.clone(),
                last_probe_time: RESIZE_CONDITIONS.contains(&condition.name).then(|| since.clone()),
                last_transition_time: Some(since),
                observed_generation,
            }
        })
        .collect();

    let computed: Vec<_> = wanted.iter().map(|own| own.name).chain(RESIZE_CONDITIONS).collect();
    merged.extend(old.iter().filter(|found| !computed.contains(&found.type_.as_str())).cloned());
    merged
}
