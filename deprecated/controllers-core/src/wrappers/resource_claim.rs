//! Creates a pod's ResourceClaims from their templates.

pub mod reservations;

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::Pod,
    resource::v1::{ResourceClaim, ResourceClaimTemplate},
};
use xebec_cached_pod::CachedPod;

use live::Action;

/// The entries of `spec.resourceClaims` that name a template, each with that name.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub fn templates_of(pod: &Pod) -> impl Iterator<Item = (&str, &str)> {
    let entries = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    entries.filter_map(|entry| Some((entry.name.as_str(), entry.resource_claim_template_name.as_deref()?)))
}

/// Creates the missing claims and records them in the pod's status; deletes them once the pod has terminated.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(pod: &Pod, claims: &[Arc<ResourceClaim>], templates: &[Arc<ResourceClaimTemplate>]) -> Vec<Action> {
    live::resource_claim::reconcile(&CachedPod::from(pod), claims, templates)
}
