//! The newer controllers, and the complete forms of the items that `deprecated.rs` wraps, for Xebec's own crates. They change
//! without notice (docs/compatibility.md).

pub mod attach_detach;
pub mod autoscaler;
pub mod cron_job;
pub mod csr;
pub mod daemonset;
pub mod deployment;
pub mod device_taint;
pub mod disruption;
pub mod endpoint;
pub mod ephemeral_volume;
pub mod job;
pub mod later_kinds;
pub mod legacy_token;
pub mod namespace;
pub mod network_policy;
pub mod node;
pub mod node_cidr;
pub mod pod_changes;
mod pod_conditions;
pub mod pod_gc;
pub mod pods;
pub mod protection;
pub mod quota;
pub mod replicaset;
pub mod resource_claim;
pub mod statefulset;
pub mod templates;
pub mod trust_bundle;
pub mod unused_claim;
