//! The commands that install a cluster and keep it: `xebec init`, `join`, `status` and the others.

mod certs;
mod config;
mod control_plane;
mod from_kubeadm;
mod init;
mod install;
mod join;
mod join_master;
pub(crate) mod join_node;
mod kubeconfig;
mod kubernetes_version;
mod member;
mod output;
#[cfg(test)]
mod released_tests;
mod reset;
mod restore;
mod status;
mod support_bundle;
pub mod token;
mod upgrade;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::{
    backup,
    machine::{CONFIG_DIR, Machine, config::Config},
};

/// Checks a configuration's `args` against the components' flags, which this crate does not know.
pub type CheckArgs = fn(&Config) -> Result<()>;

/// The flag that all these commands take.
#[derive(Args, Clone, Debug)]
pub struct Location {
    /// Directory of config.yaml and the certificates
    #[arg(long, global = true, value_name = "DIR", default_value = CONFIG_DIR)]
    pub config_dir: PathBuf,
}

/// The commands.
#[derive(Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Make this machine the first master of a new cluster
    Init(init::Init),
    /// Add this machine to a cluster, as a node or as a master
    Join(join::Join),
    /// Show the masters, their leaders, certificates and backups, and what needs attention
    Status(Location),
    /// List or remove masters, or move the store's leadership
    Member(member::Member),
    /// Check or rotate certificates and keys
    Certs(certs::Certs),
    /// Take a backup now, and print its path
    Backup(Location),
    /// Bring a cluster back on this machine, from a backup or from this master's own data
    Restore(restore::Restore),
    /// Take this machine out of its cluster, and remove its pods, data and keys
    Reset(reset::Reset),
}

impl Command {
    /// Runs the command. Each can be run again after an interruption.
    ///
    /// # Errors
    /// What failed, and what to do.
    pub async fn run(self, check_args: CheckArgs) -> Result<()> {
        match self {
            Self::Init(flags) => init::run(flags, check_args).await,
            Self::Join(flags) => join::run(flags, check_args).await,
            Self::Status(location) => status::run(&Machine::load_master(&location.config_dir)?, check_args).await,
            Self::Member(flags) => member::run(flags).await,
            Self::Certs(flags) => certs::run(flags, check_args).await,
            Self::Backup(location) => backup::take_now(&Machine::load_master(&location.config_dir)?).await,
            Self::Restore(flags) => restore::run(flags, check_args).await,
            Self::Reset(flags) => reset::run(flags).await,
        }
    }
}

/// All commands: those of [`Command`], and those that came after it was released.
#[derive(Subcommand)]
#[non_exhaustive]
pub enum InstallerCommand {
    #[command(flatten)]
    Base(Box<Command>),
    /// Compare config.yaml with this machine and its cluster
    Config(config::ConfigFlags),
    /// Create a kubeconfig for a person
    Kubeconfig(kubeconfig::KubeconfigFlags),
    /// Take a backup, and restart the masters into their installed package, one at a time; or change the Kubernetes version
    Upgrade(upgrade::Upgrade),
    /// Write this machine's status, configuration, logs and metrics into one archive, without secrets
    SupportBundle(support_bundle::SupportBundle),
}

impl InstallerCommand {
    /// Runs the command. Each can be run again after an interruption.
    ///
    /// # Errors
    /// What failed, and what to do.
    pub fn run(self, check_args: CheckArgs) -> futures::future::LocalBoxFuture<'static, Result<()>> {
        // Boxed, so that the futures are compiled here once and not in every caller.
        match self {
            Self::Base(command) => Box::pin(command.run(check_args)),
            Self::Config(flags) => Box::pin(config::run(flags, check_args)),
            Self::Kubeconfig(flags) => Box::pin(kubeconfig::run(flags)),
            Self::Upgrade(flags) => Box::pin(upgrade::run(flags, check_args)),
            Self::SupportBundle(flags) => Box::pin(support_bundle::run(flags, check_args)),
        }
    }
}
