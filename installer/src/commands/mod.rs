//! The commands that install a cluster and keep it: `xebec init`, `join`, `status` and the others.

mod certs;
pub(crate) mod command_line;
mod config;
mod config_apply;
mod config_show;
mod control_plane;
mod deprecated;
mod drain;
mod from_kubeadm;
mod hardening;
mod init;
mod install;
mod join;
mod join_master;
pub(crate) mod join_node;
mod kubeconfig;
mod kubernetes_version;
mod member;
mod node_flags;
mod output;
mod prepared;
#[cfg(test)]
mod released_tests;
mod reset;
mod restore;
mod revoke;
mod status;
mod support_bundle;
pub mod token;
mod upgrade;
mod upgrade_nodes;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::machine::{CONFIG_DIR, config::Config};
#[allow(deprecated, reason = "keeps the released names")]
pub use deprecated::{Command, InstallerCommand};

/// Checks a configuration's `args` against the components' flags, which this crate does not know.
pub type CheckArgs = fn(&Config) -> Result<()>;

/// The flag that all these commands take.
#[derive(Args, Clone, Debug)]
pub struct Location {
    /// Directory of config.yaml and the certificates
    #[arg(long, global = true, value_name = "DIR", default_value = CONFIG_DIR)]
    pub config_dir: PathBuf,
}
