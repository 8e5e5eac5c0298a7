//! Binding conditions (KEP-5007): a pod is bound only when its devices' driver reports them ready.
//!
//! An allocation is pending until every one of its `bindingConditions` is true in the claim's `status.devices`. It has failed when
//! one of its `bindingFailureConditions` is true, or when it is still pending at the timeout. The pods that wait for a failed
//! allocation leave its claim, and the last of them frees the devices, so that the next attempt can choose again.

use jiff::Timestamp;
use k8s_openapi::{
    api::resource::v1::{AllocationResult, DeviceRequestAllocationResult, ResourceClaim},
    apimachinery::pkg::apis::meta::v1::Condition,
};
use serde_json::{Value, json};
use xebec_api::typed::enums::ConditionStatus;

use super::{
    ClaimStep, DeviceInventory,
    inventory::allocation_of,
    usage::{device_of, results_of},
};

/// Whether a claim's devices allow a pod to be bound.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "internal")]
pub enum DeviceBinding {
    /// All binding conditions are true, or there are none.
    Ready,
    /// The driver has not reported yet.
    Pending,
    /// The driver has reported a failure, the time is over, or the claim has lost its devices. With the reason.
    Failed(String),
}

fn has_conditions(result: &DeviceRequestAllocationResult) -> bool {
    result.binding_conditions.as_ref().is_some_and(|conditions| !conditions.is_empty())
}

fn name_of(claim: &ResourceClaim) -> &str {
    claim.metadata.name.as_deref().unwrap_or_default()
}

/// The conditions that are true for one allocated device.
fn reported<'a>(claim: &'a ResourceClaim, result: &DeviceRequestAllocationResult) -> Vec<&'a Condition> {
    let mut statuses = claim.status.iter().flat_map(|status| status.devices.iter().flatten());
    let status = statuses.find(|status| {
        (&status.driver, &status.pool, &status.device) == (&result.driver, &result.pool, &result.device)
            && (status.share_id.is_none() || status.share_id == result.share_id)
    });

    let conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.filter(|condition| ConditionStatus::True.is(&condition.status)).collect()
}

/// The state of an allocation of `claim`. If it was made before `cutoff`, it is pending no longer.
pub(super) fn state(claim: &ResourceClaim, allocation: &AllocationResult, cutoff: Option<Timestamp>) -> DeviceBinding {
    let name = name_of(claim);
    let mut is_ready = true;
    for result in results_of(allocation).iter().filter(|result| has_conditions(result)) {
        let reported = reported(claim, result);
        let find = |kind: &String| reported.iter().find(|condition| condition.type_ == *kind).copied();

        if let Some(Condition { reason, message, .. }) =
            result.binding_failure_conditions.iter().flatten().find_map(find)
        {
            let failure = format!("device binding failed: claim={name}, reason={reason}, message={message:?}");
            return DeviceBinding::Failed(failure);
        }
        is_ready &= result.binding_conditions.iter().flatten().all(|kind| find(kind).is_some());
    }

    let allocated_at = allocation.allocation_timestamp.as_ref().map(|time| time.0);
    if is_ready {
        DeviceBinding::Ready
    } else if allocated_at.zip(cutoff).is_some_and(|(allocated_at, cutoff)| allocated_at < cutoff) {
        DeviceBinding::Failed(DeviceBinding::timeout_reason(claim))
    } else {
        DeviceBinding::Pending
    }
}

impl DeviceBinding {
    /// The reason for a claim that was pending for too long.
    pub fn timeout_reason(claim: &ResourceClaim) -> String {
        format!("device binding timeout: claim={}", name_of(claim))
    }
}

impl ClaimStep {
    /// The allocation for which the node was chosen.
    fn decided(&self) -> Option<&AllocationResult> {
        self.allocation.as_ref().or(allocation_of(&self.claim))
    }

    /// Whether the pod has to wait for [`DeviceInventory::binding_of`] this step.
    #[doc(hidden)]
    pub fn has_binding_conditions(&self) -> bool {
        self.decided().is_some_and(|allocation| results_of(allocation).iter().any(has_conditions))
    }
}

impl DeviceInventory {
    /// Makes the allocations from before `cutoff` count as failed in this copy, if they are still pending.
    #[doc(hidden)]
    pub fn end_bindings_before(&mut self, cutoff: Timestamp) {
        self.binding_cutoff = Some(cutoff);
    }

    /// The state of a step that has been written. Its conditions are those that were decided on, so that they hold even if the
    /// API server has dropped them.
    #[doc(hidden)]
    pub fn binding_of(&self, step: &ClaimStep, cutoff: Timestamp) -> DeviceBinding {
        if self.is_assumed(&step.claim) {
            return DeviceBinding::Pending;
        }

        let devices = |allocation: &AllocationResult| results_of(allocation).iter().map(device_of).collect::<Vec<_>>();
        match (self.watched(&step.claim), step.decided()) {
            (Some(claim), Some(decided)) if allocation_of(claim).map(devices) == Some(devices(decided)) => {
                state(claim, decided, Some(cutoff))
            }
            _ => DeviceBinding::Failed(format!("claim {} was deallocated in the meantime", name_of(&step.claim))),
        }
    }
}

/// The strategic merge patch of a claim's status, for a pod that is not bound because one of its claims has failed. The last pod
/// stays in a claim that has not failed: the claim controller frees only the devices of a pod that it sees go.
pub fn unreserve(claim: &ResourceClaim, pod_uid: &str, has_failed: bool) -> Option<Value> {
    let consumers = claim.status.as_ref()?.reserved_for.as_ref()?;
    if !consumers.iter().any(|consumer| consumer.uid == pod_uid) {
        return None;
    }

    if consumers.len() > 1 {
        return Some(json!({"reservedFor": [{"$patch": "delete", "uid": pod_uid}]}));
    }
    has_failed.then(|| json!({"allocation": null, "reservedFor": null, "devices": null}))
}
