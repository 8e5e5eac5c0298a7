//! Former names of exported items. Each is re-exported at its former path.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::{Action, csr};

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

/// [`csr::reconcile_with`] for a caller without access reviews: the requester's groups stand in for them, as in the
/// default RBAC policy.
#[deprecated(note = "use `csr::reconcile_with`, which takes the result of the access reviews")]
#[must_use]
pub fn reconcile_csr(observed: &csr::Observed) -> Vec<Action> {
    let is_member = |group: &str| observed.request.spec.groups.iter().flatten().any(|have| have == group);
    let is_allowed = |subresource: &&str| {
        is_member(if *subresource == "nodeclient" { "system:bootstrappers" } else { "system:nodes" })
    };
    let allowed = csr::access_reviews(observed).iter().copied().find(is_allowed);
    csr::reconcile_with(observed, &csr::Approval { allowed, ..csr::Approval::default() })
}
