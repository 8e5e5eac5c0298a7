//! Former names of exported items. Each is re-exported at its former path.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::Action;

/// Former name of [`crate::autoscaler::ScaleHistory`].
#[deprecated(note = "renamed to `ScaleHistory`")]
pub type Past = crate::autoscaler::ScaleHistory;

/// Former name of [`crate::csr::SigningParameters`].
#[deprecated(note = "renamed to `SigningParameters`")]
pub type Order = crate::csr::SigningParameters;

/// Former name of [`crate::pod_gc::NodeState`].
#[deprecated(note = "renamed to `NodeState`")]
pub type Home = crate::pod_gc::NodeState;

/// Former name of [`crate::disruption::clear_stale_target`].
#[deprecated(note = "renamed to `clear_stale_target`")]
#[must_use]
pub fn spare(pod: &Pod, since: Timestamp, now: Timestamp) -> Vec<Action> {
    crate::disruption::clear_stale_target(pod, since, now)
}
