//! Who may campaign in the elections of the scheduler and of the controller manager.
//!
//! A campaign is authorized as an update of the election's Lease. Upstream's two leader-locking Roles allow that for every
//! Lease in kube-system, so the scheduler could win the controllers' election and keep them from running. Narrowing the
//! Roles would not last: stored ones only ever gain rules, and a stock API server restores them. Instead, neither Role
//! counts in the other component's election.

use super::attributes::Attributes;
use super::index::{RbacIndex, authorize, authorize_without};

/// Whether RBAC allows this update of an election's Lease only through the other component's leader-locking Role.
pub fn holds_only_foreign_lock(index: &RbacIndex, lease_update: &Attributes<'_>) -> bool {
    let foreign_role = match lease_update.name {
        "kube-controller-manager" => "system::leader-locking-kube-scheduler",
        "kube-scheduler" => "system::leader-locking-kube-controller-manager",
        _ => return false,
    };
    authorize(index, lease_update).is_allowed()
        && !authorize_without(index, lease_update, Some(foreign_role)).is_allowed()
}
