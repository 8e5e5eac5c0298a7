//! What a node decides, without doing any of it: which containers a pod needs next, what its status is, what a probe's
//! result means, which bytes a volume holds, which rules a service needs.
//!
//! Nothing here reads a clock, a file or a socket: observations and the time come in as arguments, and printable
//! values come out. `xebec-node` acts on them.

#![forbid(unsafe_code)]

pub mod actual;
pub mod admit;
pub mod allocation;
pub mod announcement;
pub mod backoff;
pub mod byte_budget;
pub mod cdi;
pub mod cgroup;
pub mod cni;
pub mod cpu_policy;
pub mod cpu_set;
pub mod credentials;
pub mod csi;
mod deprecated;
pub mod devices;
pub mod dns;
pub mod dns_failover;
pub mod egress;
pub mod env_file;
pub mod eviction;
pub mod firewall;
pub mod huge_pages;
pub mod image_gc;
pub mod image_reference;
#[doc(hidden)]
pub mod internal;
pub mod labels;
pub mod lost_containers;
pub mod network_policy;
pub mod persistent_volume;
pub mod pod;
pub mod pod_network;
pub mod policy_subjects;
pub mod probe;
pub mod proxy;
pub mod pull_records;
pub mod resource_claims;
pub mod resources;
#[deprecated(note = "use `pod_network`")]
#[allow(deprecated, reason = "its own items")]
pub mod routes;
pub mod runtime_features;
pub mod static_pod;
pub mod status_patch;
pub mod storage_limits;
pub mod swap;
pub mod tunnel;
pub mod unsupported;
pub mod user_namespace;
pub mod validate;

pub use deprecated::{env, files, plan, resize, resolv, security, status, termination};
