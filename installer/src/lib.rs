//! The installer: the [`commands`] that set up and repair a [`machine`], and the [`maintenance`] of a running master.

#![forbid(unsafe_code)]

mod backup;
pub mod commands;
mod endpoint;
pub mod failpoints;
mod files;
mod kubeadm;
pub mod kubeconfig;
pub mod machine;
pub mod maintenance;
mod manifests;
mod node_upgrades;
pub mod provision;
mod role;
#[cfg(test)]
mod testing;
mod wait;

pub use role::Role;

/// What only Xebec's own crates use. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use xebec_api::internal::Release;

    pub use crate::{
        commands::command_line::Command,
        machine::config_trial::{before_master_start, fall_back},
        node_upgrades::wait_for_node_upgrade,
    };
}
