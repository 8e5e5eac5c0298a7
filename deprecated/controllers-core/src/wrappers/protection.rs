//! Finalizers that keep claims, volumes and VolumeAttributesClasses while they are in use.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use xebec_cached_pod::CachedPod;

use crate::wrappers::conversion::cached_all;
use live::Action;
pub use live::protection::{
    attributes_classes_of_claim, attributes_classes_of_volume, keep_attributes_class, keep_volume,
};

/// Names of the claims that a pod uses.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn claims_of(pod: &Pod) -> Vec<String> {
    live::protection::claims_of(&CachedPod::from(pod))
}

/// Keeps a claim for the pods of its namespace.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn keep_claim(claim: &PersistentVolumeClaim, pods: &[Arc<Pod>]) -> Option<Action> {
    live::protection::keep_claim(claim, &cached_all(pods))
}
