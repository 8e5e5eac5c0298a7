//! The watches and writes of dynamic resource allocation.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::Pod,
    resource::v1::{AllocationResult, DeviceClass, ResourceClaim, ResourceSlice},
};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use xebec_client::{
    ObjectKey,
    cache::{Cache, Cached, Change},
    failure,
};
use xebec_scheduler_core::{ClaimStep, DeviceInventory};

use crate::{bind::BindError, state::State};

/// Keeps an allocated claim until the claim controller has deallocated it.
const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// Attempts to reserve a claim that other pods reserve at the same time. After them the pod is scheduled again.
const RESERVE_ATTEMPTS_MAX: usize = 8;
/// First and longest pause before a write of unknown outcome is repeated.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);

/// One term's access to the devices.
#[derive(Clone)]
pub(crate) struct Devices {
    pub(crate) state: Arc<State>,
    pub(crate) client: Client,
    pub(crate) term: CancellationToken,
}

impl Devices {
    fn update(&self, change: impl FnOnce(&mut DeviceInventory)) {
        self.state.update_devices(|inventory| {
            // A late event of an earlier term must not reach the next one's inventory.
            if !self.term.is_cancelled() {
                change(inventory);
            }
        });
    }

    /// Each term lists the claims again: a standby's cache may lack the last allocations of the previous leader.
    pub(crate) async fn watch(self) {
        let classes =
            self.follow::<DeviceClass>(|inventory, change| inventory.set_class(&change.key.name, change.new.clone()));
        let slices =
            self.follow::<ResourceSlice>(|inventory, change| inventory.set_slice(&change.key.name, change.new.clone()));
        let claims = self.follow::<ResourceClaim>(|inventory, change| {
            inventory.set_claim(&change.key.namespace, &change.key.name, change.new.clone());
        });

        tokio::join!(classes.synced(), slices.synced(), claims.synced());
        self.update(DeviceInventory::mark_synced);
        self.term.cancelled().await;
    }

    fn follow<K: Cached>(&self, set: fn(&mut DeviceInventory, &Change<K>)) -> Cache<K> {
        let cache = Cache::start(self.client.clone(), self.term.clone());
        let devices = self.clone();
        cache.on_change(move |change| devices.update(|inventory| set(inventory, change)));
        cache
    }

    /// Takes the devices at once, before the next pod is tried. The future writes the claims.
    pub(crate) fn reserve(
        &self,
        pod: Arc<Pod>,
        steps: Vec<ClaimStep>,
    ) -> impl Future<Output = Result<(), BindError>> + use<> {
        for step in steps.iter().filter(|step| step.allocation.is_some()) {
            self.update(|inventory| inventory.assume(&step.claim, step.allocation.clone()));
        }

        let devices = self.clone();
        async move {
            let consumers = json!([{"resource": "pods", "name": pod.metadata.name, "uid": pod.metadata.uid}]);
            let mut result = Ok(());
            for ClaimStep { claim, allocation, .. } in &steps {
                match (allocation, &result) {
                    (Some(allocation), Ok(())) => result = devices.allocate(claim, allocation, &consumers).await,
                    (None, Ok(())) => result = devices.share(claim, &consumers).await,
                    (Some(_), Err(_)) => devices.update(|inventory| inventory.forget(claim)),
                    (None, Err(_)) => {}
                }
            }
            result.map_err(BindError::Claim)
        }
    }

    async fn allocate(
        &self,
        claim: &ResourceClaim,
        allocation: &AllocationResult,
        consumers: &Value,
    ) -> kube::Result<()> {
        let (claims, name) = self.api(claim);
        let patch =
            json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "finalizers": [FINALIZER]}});
        let protected = claims.patch(&name, &PatchParams::default(), &Patch::Strategic(patch)).await;
        let protected = protected.inspect_err(|_| self.update(|inventory| inventory.forget(claim)))?;

        self.write_assumed(&protected, &json!({"allocation": allocation, "reservedFor": consumers})).await
    }

    /// Adds a consumer, as long as the claim has the devices for which the node was chosen.
    async fn share(&self, decided: &ResourceClaim, consumers: &Value) -> kube::Result<()> {
        let allocation = |claim: &ResourceClaim| claim.status.as_ref().and_then(|status| status.allocation.clone());
        let status = json!({"reservedFor": consumers});
        let (claims, name) = self.api(decided);

        let mut result = self.patch_status(decided, &status).await;
        for _ in 1..RESERVE_ATTEMPTS_MAX {
            if !result.as_ref().is_err_and(failure::is_conflict) {
                break;
            }
            let current = claims.get(&name).await?;
            if current.metadata.uid != decided.metadata.uid || allocation(&current) != allocation(decided) {
                break;
            }
            result = self.patch_status(&current, &status).await;
        }
        result
    }

    /// Frees the devices of a pending pod's claim, so that it can get others.
    pub(crate) fn deallocate(
        &self,
        pod: ObjectKey,
        claim: Arc<ResourceClaim>,
    ) -> impl Future<Output = kube::Result<()>> + use<> {
        self.update(|inventory| inventory.assume(&claim, None));

        let devices = self.clone();
        async move {
            // The cache may not show yet that the pod is bound, and runs on these devices.
            let pod = Api::<Pod>::namespaced(devices.client.clone(), &pod.namespace).get(&pod.name).await;
            if !pod.as_ref().is_ok_and(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_none())) {
                devices.update(|inventory| inventory.forget(&claim));
                return pod.map(drop);
            }

            devices.write_assumed(&claim, &json!({"allocation": null, "reservedFor": null, "devices": null})).await
        }
    }

    /// Repeats a write until its outcome is certain or the term ends. Until then its devices can go to no other claim.
    async fn write_assumed(&self, claim: &ResourceClaim, status: &Value) -> kube::Result<()> {
        let mut pause = RETRY_PAUSE_MIN;
        let mut may_be_applied = false;
        loop {
            let result = self.patch_status(claim, status).await;
            match &result {
                Ok(()) => self.update(|inventory| inventory.superseded(claim)),
                Err(error) if failure::is_conflict(error) || failure::is_not_found(error) => {
                    self.update(|inventory| inventory.superseded(claim));
                }
                Err(error) if !may_be_applied && failure::status(error).is_some_and(|(code, _)| code < 500) => {
                    self.update(|inventory| inventory.forget(claim));
                }
                Err(error) => {
                    tracing::warn!(claim = %ObjectKey::of(claim), %error, "failed to update a ResourceClaim; retrying");
                    may_be_applied = true;
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY_PAUSE_MAX);
                    continue;
                }
            }
            return result;
        }
    }

    async fn patch_status(&self, claim: &ResourceClaim, status: &Value) -> kube::Result<()> {
        let (claims, name) = self.api(claim);
        let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status});
        claims.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop)
    }

    fn api(&self, claim: &ResourceClaim) -> (Api<ResourceClaim>, String) {
        let key = ObjectKey::of(claim);
        (Api::namespaced(self.client.clone(), &key.namespace), key.name)
    }
}
