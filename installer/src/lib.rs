//! The installer: the [`commands`] that set up and repair a [`machine`], and the [`maintenance`] of a running master.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

#[macro_use]
mod terminal;

mod backup;
pub mod commands;
mod endpoint;
mod error_text;
pub mod failpoints;
mod files;
mod health;
mod kubeadm;
pub mod kubeconfig;
pub mod machine;
pub mod maintenance;
mod manifests;
mod node_upgrades;
mod pages;
pub mod provision;
mod role;
#[cfg(test)]
mod testing;
mod wait;

pub use node_upgrades::wait_for_node_upgrade;
pub use role::Role;
pub use xebec_api::Release;
