//! The claims of a pod's ephemeral volumes.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use xebec_cached_pod::CachedPod;

use live::Action;

/// Whether a pod has such volumes.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn has_any(pod: &Pod) -> bool {
    live::ephemeral_volume::has_any(&CachedPod::from(pod))
}

/// Creates the claims that are missing; `known` names those of the namespace.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(pod: &Pod, known: &BTreeSet<String>) -> Vec<Action> {
    live::ephemeral_volume::reconcile(&CachedPod::from(pod), known)
}
