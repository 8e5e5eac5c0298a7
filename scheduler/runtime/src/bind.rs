//! The writes of the scheduler, all under its fence.

use http::{Method, Request};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Api, Client};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use xebec_api::typed::enums::{ConditionStatus, PodConditionType};
use xebec_api::typed::volume;
use xebec_api::url::Url;
use xebec_cached_pod::{CachedPod, Condition};
use xebec_client::{Cache, ObjectKey, failure};
use xebec_scheduler_core::VolumeStep;

use crate::volume_wait::{self, Progress, selected_node};

/// First and longest pause between two looks at a claim.
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(2);
/// Attempts to write the status of a pending pod that others change at the same time.
const STATUS_ATTEMPTS_MAX: usize = 4;

/// Why a pod was not bound to the node that was chosen for it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BindError {
    #[error("{}", xebec_client::error_text::server_message(.0))]
    Binding(kube::Error),
    /// A request for a volume, a volume claim or a resource claim failed.
    #[error("{}", xebec_client::error_text::server_message(.0))]
    Claim(kube::Error),
    /// A claim did not get its volume, or the volume is not usable on the node.
    #[error("{0}")]
    ProvisioningFailed(String),
    #[error("the volume of PVC {0:?} was not provisioned within {1:?}")]
    ProvisioningTimeout(String, Duration),
    /// A device's binding failure condition is true, or its binding conditions were not in time.
    #[error("{0}")]
    DeviceBinding(String),
    #[error("the API server does not keep status.extendedResourceClaimStatus")]
    ClaimStatusDropped,
    #[error("ResourceClaim {0:?} was created, but the watch has not shown it")]
    ClaimNotWatched(String),
    #[error("the pod was preempted, or it or its node was deleted, while it waited for volumes or devices")]
    Interrupted,
}

impl BindError {
    /// Whether a retry is likely to meet it again, as after a denial by admission. A conflict or an overload passes.
    pub(crate) fn is_lasting(&self) -> bool {
        match self {
            Self::Binding(error) | Self::Claim(error) => {
                matches!(failure::status(error), Some((400 | 403 | 422 | 500, _)))
            }
            Self::ProvisioningFailed(_) | Self::ProvisioningTimeout(..) | Self::DeviceBinding(_) => true,
            Self::ClaimStatusDropped | Self::ClaimNotWatched(_) | Self::Interrupted => false,
        }
    }
}

/// Binds a pod to a node through `pods/binding`, on condition that it is still the same pod.
pub(crate) async fn bind(client: &Client, key: &ObjectKey, pod: &CachedPod, node: &str) -> Result<(), kube::Error> {
    let binding = json!({
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": {"namespace": key.namespace, "name": key.name, "uid": pod.metadata.uid},
        "target": {"apiVersion": "v1", "kind": "Node", "name": node},
    });
    let request = Request::builder()
        .method(Method::POST)
        .uri(&*Url::object("v1", &key.namespace, "pods", &key.name).segment("binding"))
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(binding.to_string().into_bytes())
        .map_err(kube::Error::HttpError)?;
    xebec_client::write(client, request).await.map(drop)
}

/// Binds a pod's claims before the pod itself. A volume that was taken meanwhile is a conflict, and the pod is scheduled again.
/// The volume controller completes the binding.
pub(crate) async fn volumes(client: &Client, steps: &[VolumeStep], node: &str) -> Result<(), kube::Error> {
    let params = PatchParams::default();
    for step in steps {
        match step {
            VolumeStep::Reserve { volume, claim } if volume::is_for(volume, claim) && has_claim_uid(volume) => {}
            VolumeStep::Reserve { volume, claim } => {
                let volumes: Api<PersistentVolume> = Api::all(client.clone());
                let name = volume.metadata.name.as_deref().unwrap_or_default();
                volumes.patch(name, &params, &Patch::Merge(volume::reserve(volume, claim))).await?;
            }
            VolumeStep::Order { claim } => {
                let key = ObjectKey::of(claim.as_ref());
                let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &key.namespace);
                // At the version that was seen, so that a node selected for another pod is never overwritten.
                let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "annotations": {volume::SELECTED_NODE: node}}});
                if selected_node(claim) != Some(node) {
                    claims.patch(&key.name, &params, &Patch::Merge(patch)).await?;
                }
            }
        }
    }
    Ok(())
}

/// A `claimRef` that a user wrote usually has none.
fn has_claim_uid(volume: &PersistentVolume) -> bool {
    let uid = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
    uid.is_some_and(|uid| !uid.is_empty())
}

/// Waits until the claims are bound as [`volumes`] has asked. After an error the pod is scheduled again.
pub(crate) async fn provisioned(
    client: &Client,
    volumes: &Cache<PersistentVolume>,
    steps: &[VolumeStep],
    timeout: Duration,
    node_if_bindable: impl Fn() -> Option<Arc<Node>>,
) -> Result<(), BindError> {
    let deadline = Instant::now() + timeout;
    for step in steps {
        let (VolumeStep::Reserve { claim, .. } | VolumeStep::Order { claim }) = step;
        let key = ObjectKey::of(claim.as_ref());
        let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &key.namespace);

        let mut pause = POLL_MIN;
        loop {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(POLL_MAX);
            let node = node_if_bindable().ok_or(BindError::Interrupted)?;

            let current = claims.get(&key.name).await.map_err(BindError::Claim)?;
            let cached =
                volume_wait::volume_name(step, &current).and_then(|name| volumes.get(&ObjectKey::new("", name)));
            match volume_wait::progress(step, &current, cached.as_deref(), &node) {
                Progress::Ready => break,
                Progress::Failed(cause) => return Err(BindError::ProvisioningFailed(cause)),
                Progress::Waiting if Instant::now() >= deadline => {
                    return Err(BindError::ProvisioningTimeout(key.name, timeout));
                }
                Progress::Waiting => {}
            }
        }
    }
    Ok(())
}

/// Sets the pod's `PodScheduled` condition and its `nominatedNodeName`, unless it has them already.
pub(crate) async fn report(
    client: &Client,
    pod: &CachedPod,
    reason: &str,
    message: &str,
    nominated: Option<&str>,
) -> Result<(), kube::Error> {
    let present = pod.condition(PodConditionType::PodScheduled);
    let present = present.filter(|condition| condition.status == Some(ConditionStatus::False));
    let same = |condition: &Condition| {
        &*condition.reason == reason
            && &*condition.message == message
            && condition.observed_generation == pod.metadata.generation.unwrap_or(0)
    };
    if present.is_some_and(same) && nominated == pod.status.nominated_node_name.as_deref() {
        return Ok(());
    }

    // The transition time tells when the status last changed, not the message (`podutil.UpdatePodCondition`).
    let since = present.and_then(|condition| condition.last_transition_time).unwrap_or_else(Timestamp::now);
    let mut status = json!({"conditions": [{
        "type": PodConditionType::PodScheduled.as_str(),
        "status": "False",
        "observedGeneration": pod.metadata.generation,
        "reason": reason,
        "message": message,
        "lastTransitionTime": k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(since),
    }]});
    status["nominatedNodeName"] = json!(nominated);
    patch_pending(client, pod, &status).await
}

/// Sets `nominatedNodeName` alone. The binding removes it.
pub(crate) async fn nominate(client: &Client, pod: &CachedPod, node: &str) -> Result<(), kube::Error> {
    patch_pending(client, pod, &json!({"nominatedNodeName": node})).await
}

/// Writes a status that holds only for a pod without a node. The write may be slower than the pod's next attempt, and a binding
/// that has failed may still be applied. Nothing would take `PodScheduled=False` back from a bound pod.
async fn patch_pending(client: &Client, pod: &CachedPod, status: &Value) -> Result<(), kube::Error> {
    let key = ObjectKey::of(pod);
    let pods: Api<Pod> = Api::namespaced(client.clone(), &key.namespace);

    let mut current = Cow::Borrowed(pod);
    let mut result = Ok(());
    for _ in 0..STATUS_ATTEMPTS_MAX {
        let Some(patch) = pending_patch(pod, &current, status) else { return Ok(()) };
        result = pods.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop);
        if !result.as_ref().is_err_and(failure::is_conflict) {
            break;
        }

        let live = pods.get(&key.name).await?;
        current = Cow::Owned(CachedPod::from(&live));
    }
    result
}

/// A patch for this very version of a pod. `None` if the pod is bound by now, or replaced.
fn pending_patch(decided: &CachedPod, current: &CachedPod, status: &Value) -> Option<Value> {
    if current.is_bound() || current.metadata.uid != decided.metadata.uid {
        return None;
    }

    let metadata = json!({"uid": current.metadata.uid, "resourceVersion": current.metadata.resource_version});
    Some(json!({"metadata": metadata, "status": status}))
}

pub(crate) async fn clear_nomination(client: &Client, key: &ObjectKey, uid: &str) -> Result<(), kube::Error> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &key.namespace);
    let patch = json!({"metadata": {"uid": uid}, "status": {"nominatedNodeName": null}});
    pods.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop)
}

/// Deletes a preemption's victim, after setting its DisruptionTarget condition (KEP-3329).
pub(crate) async fn evict(
    client: &Client,
    key: &ObjectKey,
    uid: &str,
    generation: Option<i64>,
    scheduler: &str,
) -> Result<(), kube::Error> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &key.namespace);
    let condition = json!({
        "type": PodConditionType::DisruptionTarget.as_str(),
        "status": "True",
        "observedGeneration": generation,
        "reason": "PreemptionByScheduler",
        "message": format!("{scheduler}: preempting to accommodate a higher priority pod"),
        "lastTransitionTime": k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(Timestamp::now()),
    });
    let patch = json!({"metadata": {"uid": uid}, "status": {"conditions": [condition]}});
    pods.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await?;
    let preconditions = Preconditions { uid: Some(uid.to_owned()), resource_version: None };
    let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
    pods.delete(&key.name, &params).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, version: &str, node: Option<&str>) -> CachedPod {
        let pod = json!({"metadata": {"uid": uid, "resourceVersion": version}, "spec": {"nodeName": node}});
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn a_late_status_reaches_no_bound_or_replaced_pod() {
        let decided = pod("p", "1", None);
        let patch = |current: CachedPod| pending_patch(&decided, &current, &json!({}));

        let conditional = json!({"metadata": {"uid": "p", "resourceVersion": "2"}, "status": {}});
        assert_eq!(patch(pod("p", "2", None)), Some(conditional));
        assert_eq!(patch(pod("p", "2", Some("n"))), None);
        assert_eq!(patch(pod("other", "2", None)), None);
    }
}
