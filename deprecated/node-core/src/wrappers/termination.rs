//! Pods that the agent itself ends: by eviction, for a critical pod, or because the machine shuts down.

use k8s_openapi::api::core::v1::Pod;

pub use live::termination::{DISRUPTION_REASON, Termination, is_recorded, shutdown_rejection};

/// The pods to end so that a critical pod `fits` beside the rest: BestEffort before Burstable before Guaranteed, as few and as
/// small as will do, and no critical one. `None` if that is not enough.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn preemption_victims<'a>(others: &[&'a Pod], fits: impl Fn(&[&'a Pod]) -> bool) -> Option<Vec<&'a Pod>> {
    preemption_victims_for(&Pod::default(), others, fits)
}

/// As [`preemption_victims`], among which may be critical pods of a lower priority than the `preemptor`'s.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn preemption_victims_for<'a>(
    preemptor: &Pod,
    others: &[&'a Pod],
    fits: impl Fn(&[&'a Pod]) -> bool,
) -> Option<Vec<&'a Pod>> {
    live::termination::preemption_victims(preemptor, others, fits)
}
