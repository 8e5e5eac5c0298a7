//! Pod predicates and accessors.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use xebec_cached_pod::CachedPod;

pub use live::pods::{Availability, from_template};

/// `status.phase`, empty before the API server has set it.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// The condition of that type.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

/// The node the pod is bound to, empty when it is not.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// Whether all containers have ended for good.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn is_terminated(pod: &Pod) -> bool {
    CachedPod::from(pod).is_terminated()
}

/// Whether the pod counts towards a workload's replicas: neither ended nor being deleted.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn is_active(pod: &Pod) -> bool {
    live::pods::is_active(&CachedPod::from(pod))
}

/// Whether condition `Ready` holds.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn is_ready(pod: &Pod) -> bool {
    live::pods::is_ready(&CachedPod::from(pod))
}

/// How long to wait before a terminated pod is replaced; `None` if it can be now.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn stays_for(pod: &Pod, now: Timestamp) -> Option<Duration> {
    live::pods::stays_for(&CachedPod::from(pod), now)
}

/// Availability of a pod at `now`.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn availability(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> Availability {
    live::pods::availability(&CachedPod::from(pod), min_ready_seconds, now)
}

/// A pod, and its position in the caller's slice.
struct Ranked {
    pod: CachedPod,
    position: usize,
}

impl AsRef<CachedPod> for Ranked {
    fn as_ref(&self) -> &CachedPod {
        &self.pod
    }
}

/// Sorts the pods to delete first to the front, in upstream's order. `neighbours` counts the owner's pods on a pod's node.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
pub fn rank_for_deletion<P: AsRef<Pod>>(pods: &mut [P], now: Timestamp, neighbours: impl Fn(&Pod) -> usize) {
    let converted = pods.iter().map(|pod| CachedPod::from(pod.as_ref()));
    let mut ranked: Vec<_> = converted.enumerate().map(|(position, pod)| Ranked { pod, position }).collect();
    live::pods::rank_for_deletion(&mut ranked, now, |item| neighbours(pods[item.position].as_ref()));

    for rank in 0..ranked.len() {
        // A pod that stood before `rank` has been swapped away.
        let mut position = ranked[rank].position;
        while position < rank {
            position = ranked[position].position;
        }
        ranked[rank].position = position;
        pods.swap(rank, position);
    }
}
