//! A pod's status, from its spec, its actual state and the agent's.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerUser, Pod, PodStatus};

use crate::plan::WorkerState;
pub use live::status::{DEADLINE_EXCEEDED, Host, RESIZE_IN_PROGRESS, RESIZE_PENDING, back_off_event, back_off_message};
use live::{
    actual::Actual,
    plan::{History, Intent},
    resize,
    runtime_features::HandlerFeatures,
};

/// Everything a status is made from.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// The pod, with the status the API server has.
    pub pod: &'a Pod,
    /// Where it is headed.
    pub intent: Intent,
    /// The actual state.
    pub actual: &'a Actual,
    /// Probe results, back-offs and waiting reasons, which the runtime does not have.
    pub knowledge: &'a WorkerState,
    /// The node's address and its runtime's name.
    pub host: &'a Host,
    /// The transition time of conditions that change.
    pub now: Timestamp,
}

/// What a status shows beyond its [`Inputs`].
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Details {
    /// What the agent has done to the pod.
    pub history: History,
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
}

/// [`pod_status_with`] no details.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn pod_status(inputs: &Inputs<'_>) -> PodStatus {
    pod_status_with(inputs, &Details { resize_pending: inputs.knowledge.resize_refused.clone(), ..Details::default() })
}

/// Computes the status. Invariant: times of conditions change only with the conditions, so that an unchanged pod has an
/// unchanged status.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn pod_status_with(inputs: &Inputs<'_>, details: &Details) -> PodStatus {
    let Inputs { pod, intent, actual, knowledge, host, now } = *inputs;
    let Details {
        history,
        users,
        handler,
        resize_pending,
        resize_generation,
        resize_error,
        secondary_host_ip,
        is_hollow,
    } = details.clone();

    let worker_state = &knowledge.complete(history);
    let details = &live::status::Details {
        users,
        handler,
        resize_pending,
        resize_generation,
        resize_error,
        secondary_host_ip,
        is_hollow,
        ..Default::default()
    };
    live::status::pod_status(&live::status::Inputs { pod, intent, actual, worker_state, details, host, now })
}
