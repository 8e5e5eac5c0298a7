//! The watches and writes of dynamic resource allocation.

mod binding;
mod extended;
mod taint_rules;

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::Pod,
        resource::v1::{AllocationResult, DeviceClass, ResourceClaim, ResourceSlice},
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;
use xebec_cached_pod::CachedPod;
use xebec_client::{
    ObjectKey,
    cache::{Cache, Cached, Change},
    error_text::with_causes,
    failure,
    features::FeatureWatch,
};
use xebec_scheduler_core::{ClaimStep, DeviceInventory, internal::ClaimPlan};

pub(crate) use self::binding::binding_cutoff;
use crate::{bind::BindError, state::State};

/// Keeps an allocated claim until the claim controller has deallocated it.
const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// Attempts to reserve a claim that other pods reserve at the same time. After them the pod is scheduled again.
const RESERVE_ATTEMPTS_MAX: usize = 8;
/// First and longest pause before a write of unknown outcome is repeated.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Time that a term's first allocation waits for the DeviceTaintRules, if the API server does not respond about them.
const TAINT_RULES_WAIT_MAX: Duration = Duration::from_secs(10);
/// First and longest pause between two looks at the inventory, for a pod that waits to be bound.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_secs(1);

/// One term's access to the devices.
#[derive(Clone)]
pub(crate) struct Devices {
    state: Arc<State>,
    client: Client,
    term: CancellationToken,
    features: FeatureWatch,
}

/// Calls `look` until it returns a value. `None` after `timeout`.
async fn wait_for<T>(timeout: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    let mut pause = POLL_MIN;
    loop {
        if let Some(value) = look() {
            return Some(value);
        }
        if Instant::now() >= deadline {
            return None;
        }

        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(POLL_MAX);
    }
}

impl Devices {
    pub(crate) fn new(state: Arc<State>, client: Client, features: FeatureWatch, term: CancellationToken) -> Self {
        Self { state, client, term, features }
    }

    /// Makes a change that can help no waiting pod.
    fn restrict(&self, change: impl FnOnce(&mut DeviceInventory)) {
        self.state.with_devices(|inventory| {
            // A late event of an earlier term must not reach the next one's inventory.
            if !self.term.is_cancelled() {
                change(inventory);
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut DeviceInventory)) {
        self.restrict(change);
        self.state.devices_changed();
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

        let rules_known = Arc::new(Notify::new());
        let synced = async {
            if tokio::time::timeout(TAINT_RULES_WAIT_MAX, rules_known.notified()).await.is_err() {
                tracing::warn!("failed to list DeviceTaintRules in time; allocating devices without them until then");
            }
            tokio::join!(classes.synced(), slices.synced(), claims.synced());
            self.update(DeviceInventory::mark_synced);
        };

        let all = futures::future::join(synced, self.follow_taint_rules(rules_known.clone()));
        self.term.run_until_cancelled(all).await;
    }

    fn follow<K: Cached>(&self, set: fn(&mut DeviceInventory, &Change<K>)) -> Cache<K> {
        let cache = Cache::start(self.client.clone(), self.term.clone());
        let devices = self.clone();
        cache.on_change(move |change| devices.update(|inventory| set(inventory, change)));
        cache
    }

    /// Takes the devices at once, before the next pod is tried. The future writes the claims, and returns a step for each.
    pub(crate) fn reserve(
        &self,
        pod: Arc<CachedPod>,
        mut plan: ClaimPlan,
    ) -> impl Future<Output = Result<Vec<ClaimStep>, BindError>> + use<> {
        for step in plan.steps.iter_mut().chain(plan.own_claim.as_mut().map(|own| &mut own.step)) {
            if let Some(allocation) = &mut step.allocation {
                allocation.allocation_timestamp = Some(Time(Timestamp::now()));
                self.restrict(|inventory| inventory.assume(&step.claim, Some(allocation.clone())));
            }
        }

        let devices = self.clone();
        async move {
            let created = devices.create_own_claim(&pod, &plan).await;
            let mut steps = plan.steps;
            let mut result = created.map(|own| steps.extend(own));

            let consumers = json!([{"resource": "pods", "name": pod.metadata.name, "uid": pod.metadata.uid}]);
            for ClaimStep { claim, allocation, .. } in &steps {
                match (allocation, result.is_ok()) {
                    (Some(allocation), true) => {
                        result = devices.allocate(claim, allocation, &consumers).await.map_err(BindError::Claim);
                    }
                    (None, true) => result = devices.share(claim, &consumers).await.map_err(BindError::Claim),
                    (Some(_), false) => devices.update(|inventory| inventory.forget(claim)),
                    (None, false) => {}
                }
            }
            result.map(|()| steps)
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
            let is_unbound = devices.is_unbound(&pod).await;
            if !matches!(is_unbound, Ok(true)) {
                devices.update(|inventory| inventory.forget(&claim));
                return is_unbound.map(drop);
            }

            devices.write_assumed(&claim, &json!({"allocation": null, "reservedFor": null, "devices": null})).await
        }
    }

    /// The cache may not show yet that a pod is bound, and runs on its devices.
    async fn is_unbound(&self, pod: &ObjectKey) -> kube::Result<bool> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), &pod.namespace);
        Ok(pods.get(&pod.name).await?.spec.is_some_and(|spec| spec.node_name.is_none()))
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
                    tracing::warn!(claim = %ObjectKey::of(claim), error = with_causes(error), "failed to update a ResourceClaim; retrying");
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
