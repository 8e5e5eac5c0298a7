//! The complete forms of the items that `deprecated.rs` wraps, for Xebec's own crates. They change without notice
//! (docs/compatibility.md).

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
