//! A claim's `status.reservedFor`.

use std::collections::BTreeSet;

use k8s_openapi::api::{core::v1::Pod, resource::v1::ResourceClaim};
use xebec_cached_pod::CachedPod;

use live::Action;
pub use live::resource_claim::reservations::{release, reserving_pods, unprotect};

/// Whether the pod will never run again.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub fn is_done(pod: &Pod) -> bool {
    live::resource_claim::reservations::is_done(&CachedPod::from(pod))
}

/// The names of a pod's claims, as far as they exist yet.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub fn claims_of(pod: &Pod) -> BTreeSet<&str> {
    // The names borrow from `pod`, so they cannot come from a converted copy.
    let entries = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    let mut names: BTreeSet<&str> = entries.filter_map(|entry| entry.resource_claim_name.as_deref()).collect();

    if let Some(status) = &pod.status {
        let generated = status.resource_claim_statuses.iter().flatten();
        names.extend(generated.filter_map(|claim| claim.resource_claim_name.as_deref()));
        names.extend(status.extended_resource_claim_status.iter().map(|claim| claim.resource_claim_name.as_str()));
    }
    names
}

/// Reserves one of its allocated claims for a pod that came to its node without the scheduler.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub fn reserve(pod: &Pod, claim: &ResourceClaim) -> Option<Action> {
    live::resource_claim::reservations::reserve(&CachedPod::from(pod), claim)
}
