//! The controllers' decisions, in pure code.
//!
//! Every controller is a function `reconcile(&Observed) -> Vec<Action>`: what it sees of one key in the caches, and what
//! it wants done. The time is part of what it sees. The runtime carries the actions out, and a write's own event brings
//! the key back, so that one path serves normal running, retry and restart.

#![forbid(unsafe_code)]

pub mod action;
mod batch;
pub mod bootstrap_signer;
pub mod claim;
pub mod cloud;
pub mod cloud_manager;
pub mod cluster_role;
mod deprecated;
pub mod dns_service;
pub mod garbage;
#[doc(hidden)]
pub mod internal;
pub mod local_volume;
pub mod meta;
pub mod node_load_balancer;
pub mod node_ttl;
pub mod resource;
pub mod service_account;
pub mod service_cidr;
pub mod set_revision;
pub mod token;
pub mod unknown_fields;
pub mod volume;

pub use action::{Action, DeleteOptions, Propagation, Target};
pub use deprecated::{
    attach_detach, autoscaler, cron_job, csr, daemonset, deployment, disruption, endpoint, ephemeral_volume, job,
    legacy_token, namespace, network_policy, node, node_cidr, pod_gc, pods, protection, quota, replicaset,
    resource_claim, statefulset,
};
pub use resource::Resource;
pub use xebec_api::typed::selector;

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
