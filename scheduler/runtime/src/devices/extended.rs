//! The writes for extended resources that a DeviceClass provides.
//!
//! A node runs such a pod only with its `status.extendedResourceClaimStatus`, which the API server drops while the feature is off.
//! The scheduler learns of that late, so it checks what was stored.
//!
//! The pod's status is written before its claim is created, so that no claim exists without it. Both writes of the status are
//! conditional on the pod's version, so that they never reach a pod that is bound.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{Pod, PodExtendedResourceClaimStatus},
    resource::v1::ResourceClaim,
};
use kube::{
    Api,
    api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions},
};
use serde_json::json;
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_scheduler_core::{
    ClaimStep,
    internal::{ClaimPlan, OwnClaim},
};

use super::{Devices, FINALIZER, wait_for};
use crate::bind::BindError;

/// Time for the watch to show a claim that was just created.
const WATCH_LAG_MAX: Duration = Duration::from_secs(30);

fn has_status(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.extended_resource_claim_status.is_some())
}

impl Devices {
    /// Returns the step that allocates the new claim, if the plan has one. The devices that were assumed for its placeholder pass to
    /// it, or are freed.
    pub(super) async fn create_own_claim(
        &self,
        pod: &CachedPod,
        plan: &ClaimPlan,
    ) -> Result<Option<ClaimStep>, BindError> {
        let Some(own) = &plan.own_claim else {
            // The cache may not show yet the status of an attempt for another node.
            if plan.has_device_resources {
                self.write_claim_status(pod, None).await.map_err(BindError::Claim)?;
            }
            return Ok(None);
        };

        let created = self.create(pod, own).await;
        self.update(|inventory| {
            if let Ok(claim) = &created {
                inventory.assume(claim, own.step.allocation.clone());
            }
            inventory.forget(&own.step.claim);
        });

        let mut step = own.step.clone();
        step.claim = Arc::new(created?);
        Ok(Some(step))
    }

    async fn create(&self, pod: &CachedPod, own: &OwnClaim) -> Result<ResourceClaim, BindError> {
        let written = self.write_claim_status(pod, Some(&own.status)).await.map_err(BindError::Claim)?;
        if !has_status(&written) {
            self.features.catch_up();
            return Err(BindError::ClaimStatusDropped);
        }

        let mut claim = ResourceClaim::clone(&own.step.claim);
        claim.metadata.uid = None;
        let (claims, name) = self.api(&claim);
        let created = claims.create(&PostParams::default(), &claim).await.map_err(BindError::Claim)?;

        let is_watched = || self.state.with_devices(|inventory| inventory.watched(&created).map(|_| ()));
        wait_for(WATCH_LAG_MAX, is_watched).await.ok_or(BindError::ClaimNotWatched(name))?;
        Ok(created)
    }

    /// Removes the status and the claim of an attempt that did not bind the pod.
    pub(crate) async fn clean_up(&self, pod: &CachedPod, claim: Option<&ResourceClaim>) -> kube::Result<()> {
        self.write_claim_status(pod, None).await?;
        let Some(claim) = claim else { return Ok(()) };
        let (claims, name) = self.api(claim);

        // The claim controller would keep it for the pod, which is still pending.
        let others: Vec<_> = claim.metadata.finalizers.iter().flatten().filter(|name| *name != FINALIZER).collect();
        let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "finalizers": others}});
        claims.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await?;

        let preconditions = Preconditions { uid: claim.metadata.uid.clone(), resource_version: None };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        claims.delete(&name, &params).await.map(drop)
    }

    async fn write_claim_status(
        &self,
        pod: &CachedPod,
        status: Option<&PodExtendedResourceClaimStatus>,
    ) -> kube::Result<Pod> {
        let patch = json!({
            "metadata": {"resourceVersion": pod.metadata.resource_version},
            "status": {"extendedResourceClaimStatus": status},
        });

        let key = ObjectKey::of(pod);
        let pods = Api::<Pod>::namespaced(self.client.clone(), &key.namespace);
        pods.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await
    }
}
