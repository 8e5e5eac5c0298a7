//! The installer: the [`commands`] that set up and repair a [`machine`], and the [`maintenance`] of a running master.

#![forbid(unsafe_code)]

pub mod commands;
pub mod kubeconfig;
pub mod machine;
pub mod maintenance;
pub mod provision;
mod role;

pub use role::Role;
