//! The installer's subcommands.

use anyhow::Result;
use clap::Subcommand;
use futures::future::LocalBoxFuture;

use super::{
    CheckArgs, Location, certs, changes, config, init, join, kubeconfig, member, reset, restore, status,
    support_bundle, undo, upgrade,
};
use crate::{backup, machine::Machine};

/// The commands.
#[derive(Subcommand)]
pub enum Command {
    /// Make this machine the first master of a new cluster
    Init(Box<init::Init>),
    /// Add this machine to a cluster, as a node or as a master
    Join(join::Join),
    /// Show the masters, their leaders, certificates and backups, and what needs attention
    Status(status::StatusFlags),
    /// Show who changed what and when, or an object as it was
    Changes(Box<changes::ChangesFlags>),
    /// Take changes back while the cluster serves: restore deleted objects, and revert edits
    Undo(Box<undo::UndoFlags>),
    /// List or remove masters, or move the store's leadership
    Member(member::Member),
    /// Check, rotate or revoke certificates and keys
    Certs(certs::Certs),
    /// Take a backup now, and print its path
    Backup(Location),
    /// Bring a cluster back on this machine, from a backup or from this master's own data
    Restore(restore::Restore),
    /// Take this machine out of its cluster, and remove its pods, data and keys
    Reset(reset::Reset),
    /// Check config.yaml; show, change or roll back the cluster's configuration
    Config(config::ConfigFlags),
    /// Create a kubeconfig for a person
    Kubeconfig(kubeconfig::KubeconfigFlags),
    /// Take a backup, and restart the masters into their installed package, one at a time; or upgrade the nodes, or the Kubernetes version
    Upgrade(upgrade::Upgrade),
    /// Write this machine's status, configuration, logs and metrics into one archive, without secrets
    SupportBundle(support_bundle::SupportBundle),
}

impl Command {
    /// Runs the command. Each can be run again after an interruption.
    ///
    /// # Errors
    /// What failed, and what to do.
    pub fn run(self, check_args: CheckArgs) -> LocalBoxFuture<'static, Result<()>> {
        // Boxed, so that the futures are compiled here once and not in every caller.
        match self {
            Self::Init(flags) => Box::pin(init::run(*flags, check_args)),
            Self::Join(flags) => Box::pin(join::run(flags, check_args)),
            Self::Status(flags) => Box::pin(status::run(flags, check_args)),
            Self::Changes(flags) => Box::pin(changes::run(*flags)),
            Self::Undo(flags) => Box::pin(undo::run(*flags)),
            Self::Member(flags) => Box::pin(member::run(flags)),
            Self::Certs(flags) => Box::pin(certs::run(flags, check_args)),
            Self::Backup(location) => {
                Box::pin(async move { backup::take_now(&Machine::load_master(&location.config_dir)?).await })
            }
            Self::Restore(flags) => Box::pin(restore::run(flags, check_args)),
            Self::Reset(flags) => Box::pin(reset::run(flags)),
            Self::Config(flags) => Box::pin(config::run(flags, check_args)),
            Self::Kubeconfig(flags) => Box::pin(kubeconfig::run(flags)),
            Self::Upgrade(flags) => Box::pin(upgrade::run(flags, check_args)),
            Self::SupportBundle(flags) => Box::pin(support_bundle::run(flags, check_args)),
        }
    }
}
