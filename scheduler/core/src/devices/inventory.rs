//! Device classes, published devices, and the claims that hold them.

use std::{cmp::Reverse, fmt, panic::RefUnwindSafe, sync::Arc};

use imbl::{OrdMap, OrdSet};
use jiff::Timestamp;
use k8s_openapi::api::resource::{
    v1::{AllocationResult, DeviceClass, ResourceClaim, ResourceSlice},
    v1alpha3::DeviceTaintRuleSpec,
};

use super::{pools::Slices, taints::TaintRules, usage::Usage};
use crate::gates::Gates;

/// Before a class's name, the extended resource that every class provides.
const IMPLICIT_RESOURCE: &str = "deviceclass.resource.kubernetes.io/";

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
    /// Pairs of an `extendedResourceName` and the name of a class that has it.
    resource_classes: OrdSet<(String, String)>,
    pub(crate) gates: Gates,
    pub(super) slices: Slices,
    pub(super) taint_rules: TaintRules,
    pub(super) claims: OrdMap<ClaimKey, Arc<ResourceClaim>>,
    pub(super) usage: Usage,
    /// By the UID of the claim.
    assumed: OrdMap<String, Assumed>,
    deadline: Option<Deadline>,
    pub(super) binding_cutoff: Option<Timestamp>,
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

pub(super) fn is_controlled_by(claim: &ResourceClaim, uid: &str) -> bool {
    claim.metadata.owner_references.iter().flatten().any(|owner| owner.controller == Some(true) && owner.uid == uid)
}

fn key_of(claim: &ResourceClaim) -> ClaimKey {
    (claim.metadata.namespace.clone().unwrap_or_default(), claim.metadata.name.clone().unwrap_or_default())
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
        if let Some(resource) = self.classes.remove(name).and_then(|old| old.spec.extended_resource_name.clone()) {
            self.resource_classes.remove(&(resource, name.to_owned()));
        }

        let Some(class) = class else { return };
        if let Some(resource) = &class.spec.extended_resource_name {
            self.resource_classes.insert((resource.clone(), name.to_owned()));
        }
        self.classes.insert(name.to_owned(), class);
    }

    /// The name of the class that provides an extended resource. Of several, the newest counts, and then the first by name.
    pub(super) fn class_of_resource(&self, resource: &str) -> Option<&str> {
        if let Some(name) = resource.strip_prefix(IMPLICIT_RESOURCE) {
            return self.classes.get_key_value(name).map(|(name, _)| name.as_str());
        }

        let created = |name: &str| Some(self.classes.get(name)?.metadata.creation_timestamp.as_ref()?.0);
        let pairs = self.resource_classes.range((resource.to_owned(), String::new())..);
        let names = pairs.take_while(|(other, _)| other == resource).map(|(_, name)| name.as_str());
        names.min_by_key(|&name| Reverse(created(name)))
    }

    /// Adds, changes or removes a DeviceTaintRule. Its spec is the same in all API versions.
    #[doc(hidden)]
    pub fn set_taint_rule(&mut self, name: &str, rule: Option<&DeviceTaintRuleSpec>) {
        self.taint_rules.set(name, rule);
    }

    /// Removes all DeviceTaintRules.
    #[doc(hidden)]
    pub fn clear_taint_rules(&mut self) {
        self.taint_rules = TaintRules::default();
    }

    /// Adds, changes or removes a ResourceSlice.
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        self.slices.set(name, slice);
    }

    /// Adds, changes or removes a ResourceClaim.
    pub fn set_claim(&mut self, namespace: &str, name: &str, claim: Option<Arc<ResourceClaim>>) {
        self.usage.count(claim.as_deref().and_then(allocation_of), true);

        let key = (namespace.to_owned(), name.to_owned());
        let old = match claim {
            Some(claim) => self.claims.insert(key, claim),
            None => self.claims.remove(&key),
        };
        if let Some(old) = old {
            self.usage.count(allocation_of(&old), false);
            self.forget_if_observed(&old);
        }
    }

    /// The watch's version of a claim. A claim that was just created must have one before its allocation is written, or it would
    /// count as deleted.
    #[doc(hidden)]
    pub fn watched(&self, claim: &ResourceClaim) -> Option<&ResourceClaim> {
        self.claims.get(&key_of(claim)).map(|watched| &**watched).filter(|watched| uid_of(watched) == uid_of(claim))
    }

    /// Notes that a claim's allocation is about to be written, or removed. Pods that use the claim wait for the outcome.
    pub fn assume(&mut self, claim: &ResourceClaim, allocation: Option<AllocationResult>) {
        self.forget(claim);
        self.usage.count(allocation.as_ref(), true);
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
            self.usage.count(assumed.allocation.as_ref(), false);
        }
    }

    pub(super) fn is_assumed(&self, claim: &ResourceClaim) -> bool {
        self.assumed.contains_key(uid_of(claim))
    }

    fn forget_if_observed(&mut self, claim: &ResourceClaim) {
        let Some(written_at) = self.assumed.get(uid_of(claim)).and_then(|assumed| assumed.written_at) else { return };

        if self.claims.get(&key_of(claim)).is_none_or(|watched| version_of(watched) > written_at) {
            self.forget(claim);
        }
    }
}
