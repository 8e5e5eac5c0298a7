//! Device classes, published devices, and the claims that hold them.

use std::{fmt, panic::RefUnwindSafe, sync::Arc};

use imbl::OrdMap;
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceClass, ResourceClaim, ResourceSlice};

use super::pools::{DeviceId, Slices};
use crate::snapshot::tally;

/// A namespace and a name.
type ClaimKey = (String, String);

/// What allocation reads.
///
/// Invariant: a device counts as taken from the decision to allocate it, until the watch shows its claim without it or the
/// write is known to have failed.
#[derive(Clone, Debug, Default)]
pub struct DeviceInventory {
    pub(super) is_synced: bool,
    pub(super) classes: OrdMap<String, Arc<DeviceClass>>,
    pub(super) slices: Slices,
    pub(super) claims: OrdMap<ClaimKey, Arc<ResourceClaim>>,
    /// How many allocations have each device; an assumed one and its watched result count as two.
    pub(super) taken: OrdMap<DeviceId, u32>,
    /// By the UID of the claim.
    assumed: OrdMap<String, Assumed>,
    deadline: Option<Deadline>,
}

/// Tells whether searches must end. The caller has the clock.
#[derive(Clone)]
struct Deadline(Arc<dyn Fn() -> bool + Send + Sync + RefUnwindSafe>);

impl fmt::Debug for Deadline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Deadline")
    }
}

/// A change of a claim's allocation that the watch has not shown yet.
#[derive(Clone, Debug)]
struct Assumed {
    allocation: Option<AllocationResult>,
    /// Once the write has ended, the resourceVersion that was its precondition. Every later version shows its outcome.
    written_at: Option<u64>,
}

pub(super) fn allocation_of(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

fn uid_of(claim: &ResourceClaim) -> &str {
    claim.metadata.uid.as_deref().unwrap_or_default()
}

fn version_of(claim: &ResourceClaim) -> u64 {
    claim.metadata.resource_version.as_ref().and_then(|version| version.parse().ok()).unwrap_or(0)
}

impl DeviceInventory {
    /// Allows allocation, once every claim is known.
    pub fn mark_synced(&mut self) {
        self.is_synced = true;
    }

    /// Makes searches in this copy time out once `is_over` holds. Their steps are bounded anyway, but a step's time is not.
    #[doc(hidden)]
    pub fn end_searches_when(&mut self, is_over: impl Fn() -> bool + Send + Sync + RefUnwindSafe + 'static) {
        self.deadline = Some(Deadline(Arc::new(is_over)));
    }

    pub(super) fn is_past_deadline(&self) -> bool {
        self.deadline.as_ref().is_some_and(|deadline| deadline.0())
    }

    /// Adds, changes or removes a DeviceClass.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<DeviceClass>>) {
        match class {
            Some(class) => self.classes.insert(name.to_owned(), class),
            None => self.classes.remove(name),
        };
    }

    /// Adds, changes or removes a ResourceSlice.
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        self.slices.set(name, slice);
    }

    /// Adds, changes or removes a ResourceClaim.
    pub fn set_claim(&mut self, namespace: &str, name: &str, claim: Option<Arc<ResourceClaim>>) {
        self.count(claim.as_deref().and_then(allocation_of), true);

        let key = (namespace.to_owned(), name.to_owned());
        let old = match claim {
            Some(claim) => self.claims.insert(key, claim),
            None => self.claims.remove(&key),
        };
        if let Some(old) = old {
            self.count(allocation_of(&old), false);
            self.forget_if_observed(&old);
        }
    }

    /// Notes that a claim's allocation is about to be written, or removed. Pods that use the claim wait for the outcome.
    pub fn assume(&mut self, claim: &ResourceClaim, allocation: Option<AllocationResult>) {
        self.forget(claim);
        self.count(allocation.as_ref(), true);
        self.assumed.insert(uid_of(claim).to_owned(), Assumed { allocation, written_at: None });
    }

    /// The assumed write has replaced this version of the claim, or another write has.
    pub fn superseded(&mut self, claim: &ResourceClaim) {
        if let Some(assumed) = self.assumed.get_mut(uid_of(claim)) {
            assumed.written_at = Some(version_of(claim));
        }
        self.forget_if_observed(claim);
    }

    /// The assumed write was not applied, and never will be.
    pub fn forget(&mut self, claim: &ResourceClaim) {
        if let Some(assumed) = self.assumed.remove(uid_of(claim)) {
            self.count(assumed.allocation.as_ref(), false);
        }
    }

    pub(super) fn is_assumed(&self, claim: &ResourceClaim) -> bool {
        self.assumed.contains_key(uid_of(claim))
    }

    fn forget_if_observed(&mut self, claim: &ResourceClaim) {
        let Some(written_at) = self.assumed.get(uid_of(claim)).and_then(|assumed| assumed.written_at) else { return };

        let metadata = &claim.metadata;
        let key = (metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default());
        if self.claims.get(&key).is_none_or(|watched| version_of(watched) > written_at) {
            self.forget(claim);
        }
    }

    fn count(&mut self, allocation: Option<&AllocationResult>, add: bool) {
        let results = allocation.and_then(|allocation| allocation.devices.as_ref()?.results.as_ref());
        for result in results.into_iter().flatten().filter(|result| result.admin_access != Some(true)) {
            tally(&mut self.taken, &(result.driver.clone(), result.pool.clone(), result.device.clone()), add);
        }
    }
}
