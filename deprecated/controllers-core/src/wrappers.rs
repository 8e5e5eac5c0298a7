//! Released items that have a successor. Each converts its arguments and calls that.
//!
//! A module here has the released path of a live one, and exports exactly what was released from it.

pub mod attach_detach;
pub mod autoscaler;
mod conversion;
pub mod cron_job;
pub mod csr;
pub mod daemonset;
pub mod deployment;
pub mod disruption;
pub mod endpoint;
pub mod ephemeral_volume;
pub mod job;
pub mod legacy_token;
pub mod local_volume;
pub mod namespace;
pub mod network_policy;
pub mod node;
pub mod node_cidr;
pub mod pod_gc;
pub mod pods;
pub mod protection;
pub mod quota;
pub mod replicaset;
pub mod resource_claim;
pub mod statefulset;

#[cfg(test)]
mod tests;
