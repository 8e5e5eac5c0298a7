//! The controllers' decisions, in pure code.
//!
//! Every controller is a function `reconcile(&Observed) -> Vec<Action>`: what it sees of one key in the caches, and what
//! it wants done. The time is part of what it sees. The runtime carries the actions out, and a write's own event brings
//! the key back, so that one path serves normal running, retry and restart.

#![forbid(unsafe_code)]

pub mod action;
pub mod attach_detach;
pub mod autoscaler;
mod batch;
pub mod bootstrap_signer;
pub mod claim;
pub mod cloud;
pub mod cloud_manager;
pub mod cluster_role;
pub mod cron_job;
pub mod csr;
pub mod daemonset;
pub mod deployment;
pub mod device_taint;
pub mod disruption;
pub mod dns_service;
pub mod endpoint;
pub mod ephemeral_volume;
pub mod garbage;
pub mod job;
pub mod later_kinds;
pub mod legacy_token;
pub mod local_volume;
pub mod meta;
pub mod namespace;
pub mod network_policy;
pub mod node;
pub mod node_cidr;
pub mod node_load_balancer;
pub mod node_ttl;
pub mod pod_changes;
mod pod_conditions;
pub mod pod_gc;
pub mod pods;
pub mod protection;
pub mod quota;
pub mod replicaset;
pub mod resource;
pub mod resource_claim;
pub mod service_account;
pub mod service_cidr;
pub mod set_revision;
pub mod statefulset;
pub mod templates;
pub mod token;
pub mod trust_bundle;
pub mod unknown_fields;
pub mod unused_claim;
pub mod volume;
pub mod volume_delay;

pub use action::{Action, DeleteOptions, Propagation, Target};
pub use resource::Resource;

/// Why a key's last reconcile failed, for the object's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Machine-readable, for example `FailedCreate`.
    pub reason: &'static str,
    /// The API server's message.
    pub message: String,
}

#[cfg(test)]
mod sets_tests;
#[cfg(test)]
mod testing;
