//! The commands that install a cluster and keep it: `xebec init`, `join`, `status` and the others.

mod certs;
mod install;
mod member;
mod reset;
mod restore;
mod status;
pub mod token;

use std::{path::PathBuf, time::Duration};

use anyhow::Result;
use clap::{Args, Subcommand};
use tokio::time::Instant;

use crate::{
    machine::{CONFIG_DIR, Machine, config::Config},
    maintenance::backup,
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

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
    Init(install::Init),
    /// Add this machine to a cluster, as a node or as a master
    Join(install::Join),
    /// Show the masters, their leaders, certificates and backups, and what needs attention
    Status(Location),
    /// List or remove masters, or move the store's leadership
    Member(member::Member),
    /// Check or rotate certificates and keys
    Certs(certs::Certs),
    /// Take a backup now, and print its path
    Backup(Location),
    /// Bring a lost cluster back on this machine, from a backup or from this master's own data
    Restore(restore::Restore),
    /// Take this machine out of its cluster, and delete its pods, data and keys
    Reset(reset::Reset),
}

impl Command {
    /// Runs the command. Each can be run again after an interruption.
    ///
    /// # Errors
    /// What failed, and what to do.
    pub async fn run(self, check_args: CheckArgs) -> Result<()> {
        match self {
            Self::Init(flags) => install::init(flags, check_args).await,
            Self::Join(flags) => install::join(flags, check_args).await,
            Self::Status(location) => status::run(&Machine::load_master(&location.config_dir)?).await,
            Self::Member(flags) => member::run(flags).await,
            Self::Certs(flags) => certs::run(flags).await,
            Self::Backup(location) => backup::take_now(&Machine::load_master(&location.config_dir)?).await,
            Self::Restore(flags) => restore::run(flags, check_args).await,
            Self::Reset(flags) => reset::run(flags).await,
        }
    }
}

/// Returns the first success of `attempt`, or its last error once `limit` has passed.
async fn retry<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

/// Prints rows in aligned columns.
fn print_table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
    let rows: Vec<_> = [header.map(String::from)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0) + 3;
    for row in &rows {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:<0$}", width(column)));
        println!("{}", cells.collect::<String>().trim_end());
    }
}
