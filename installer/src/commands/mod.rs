//! The commands that install a cluster and keep it: `xebec init`, `join`, `status` and the others.

pub mod certs;
mod changes;
mod command_line;
pub mod config;
mod config_apply;
mod config_rollback;
mod config_show;
mod drain;
mod from_kubeadm;
mod hardening;
pub mod init;
mod install;
pub mod join;
mod join_master;
pub(crate) mod join_node;
mod journal_client;
mod journal_output;
pub mod kubeconfig;
mod kubernetes_version;
pub mod member;
mod node_flags;
mod output;
mod pod_network;
mod prepared;
#[cfg(test)]
mod released_tests;
pub mod reset;
pub mod restore;
mod revoke;
mod status;
pub mod support_bundle;
pub mod token;
mod undo;
pub mod upgrade;
mod upgrade_nodes;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::machine::{CONFIG_DIR, config::Config};
pub use command_line::Command;

/// Checks a configuration's `args` against the components' flags, which this crate does not know.
pub type CheckArgs = &'static (dyn Fn(&Config) -> Result<()> + Sync);

/// The flag that all these commands take.
#[derive(Args, Clone, Debug)]
pub struct Location {
    /// Directory of config.yaml and the certificates
    #[arg(long, global = true, value_name = "DIR", default_value = CONFIG_DIR)]
    pub config_dir: PathBuf,
}
