//! The released forms of the command line, whose `status` takes no flags.

pub(crate) mod machine;

use anyhow::Result;
use clap::Subcommand;

use live::commands::{
    Command as Successor, Location, certs, config, init, join, kubeconfig, member, reset, restore, support_bundle,
    upgrade,
};

/// Checks a configuration's `args` against the components' flags, which this crate does not know.
pub type CheckArgs = fn(&machine::Config) -> Result<()>;

/// Leaks one function pointer for each command that a process runs.
fn complete(check_args: CheckArgs) -> live::commands::CheckArgs {
    Box::leak(Box::new(move |config: &live::machine::config::Config| check_args(&config.clone().into())))
}

/// The commands.
#[deprecated(note = "run the `xebec` program, whose `status` has more flags")]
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
        let command = match self {
            Self::Init(flags) => Successor::Init(flags.into()),
            Self::Status(location) => Successor::Status(location.into()),
            Self::Join(flags) => Successor::Join(flags),
            Self::Member(flags) => Successor::Member(flags),
            Self::Certs(flags) => Successor::Certs(flags),
            Self::Backup(flags) => Successor::Backup(flags),
            Self::Restore(flags) => Successor::Restore(flags),
            Self::Reset(flags) => Successor::Reset(flags),
        };
        command.run(complete(check_args)).await
    }
}

/// All commands: those of [`Command`], and those that came after it was released.
#[deprecated(note = "run the `xebec` program, whose `status` has more flags")]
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
        match self {
            Self::Base(command) => Box::pin(command.run(check_args)),
            Self::Config(flags) => Successor::Config(flags).run(complete(check_args)),
            Self::Kubeconfig(flags) => Successor::Kubeconfig(flags).run(complete(check_args)),
            Self::Upgrade(flags) => Successor::Upgrade(flags).run(complete(check_args)),
            Self::SupportBundle(flags) => Successor::SupportBundle(flags).run(complete(check_args)),
        }
    }
}
