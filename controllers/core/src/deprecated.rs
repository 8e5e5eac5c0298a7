//! Released items that have a successor. Each converts its arguments and calls that.
//!
//! A module here has the released path of one in `internal`, and exports exactly what was released from it.

#![allow(deprecated, reason = "wrappers name the released types")]

pub mod attach_detach;
pub mod autoscaler;
pub mod cron_job;
pub mod csr;
pub mod daemonset;
pub mod deployment;
pub mod job;
pub mod namespace;
pub mod node;
pub mod node_cidr;
pub mod quota;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::Action;

/// Former name of [`crate::pod_gc::NodeState`].
#[deprecated(note = "renamed to `NodeState`")]
pub type Home = crate::pod_gc::NodeState;

/// Former name of [`crate::disruption::clear_stale_target`].
#[deprecated(note = "renamed to `clear_stale_target`")]
#[must_use]
pub fn spare(pod: &Pod, since: Timestamp, now: Timestamp) -> Vec<Action> {
    crate::disruption::clear_stale_target(pod, since, now)
}

#[cfg(test)]
mod tests;
