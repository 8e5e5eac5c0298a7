//! Who may campaign in the elections of the control plane's components.
//!
//! A campaign is authorized as an update of the election's Lease. Upstream's two leader-locking Roles allow that for every
//! Lease in kube-system, so the scheduler could win the controllers' election and keep them from running. Narrowing the
//! Roles would not last: stored ones only ever gain rules, and a stock API server restores them. Instead, neither Role
//! counts in another component's election.

use super::attributes::Attributes;
use super::index::{RbacIndex, authorize, authorize_without};

const SCHEDULER_ROLE: &str = "system::leader-locking-kube-scheduler";
const CONTROLLERS_ROLE: &str = "system::leader-locking-kube-controller-manager";

/// Whether RBAC allows this update of an election's Lease only through another component's leader-locking Role.
pub fn holds_only_foreign_lock(index: &RbacIndex, lease_update: &Attributes<'_>) -> bool {
    let foreign_roles: &[&str] = match lease_update.name {
        // A master runs the cloud controller with the controllers' identity.
        "kube-controller-manager" | "cloud-controller-manager" => &[SCHEDULER_ROLE],
        "kube-scheduler" => &[CONTROLLERS_ROLE],
        "xebec-virtual-ip" => &[SCHEDULER_ROLE, CONTROLLERS_ROLE],
        _ => return false,
    };
    authorize(index, lease_update).is_allowed() && !authorize_without(index, lease_update, foreign_roles).is_allowed()
}
