//! The operator's commands: `xebec store snapshot | migrate | check | inspect | export`.

mod adopt;
mod check;
mod client;
mod command_line;
mod copy;
mod migrate;
mod restore;
mod save;
mod snapshot_status;
mod stopped;

use std::{env, ffi::OsString, path::PathBuf};

use clap::{Args, Command, Subcommand, ValueEnum};
use futures::{FutureExt as _, future::BoxFuture};
use tokio_util::sync::CancellationToken;

use crate::{Flags, LogFlags, flags::unrecognized, version::SERVER_VERSION};

pub(crate) use adopt::adopt;
pub use check::CheckFlags;
pub use client::ClientFlags;
pub(crate) use client::Connection;
pub use command_line::command_line;
pub use migrate::MigrateFlags;
pub use restore::RestoreFlags;
pub(crate) use restore::{NewMemberFlags, restore};

/// The text after `--help`.
const ENVIRONMENT_HELP: &str = "Every flag can be set in the environment: --data-dir as ETCD_DATA_DIR, and the flags of `snapshot` and \
 `migrate` as ETCDCTL_USER and so on. The flags and variables of etcd 3.4 to 3.7 are accepted.";

/// `xebec store`: runs a member with etcd's flags, or an operator command.
#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = ENVIRONMENT_HELP)]
pub struct StoreCommand {
    #[command(subcommand)]
    operation: Option<Operation>,
    /// Print the etcd API version and the Xebec version, and exit.
    #[arg(long)]
    version: bool,
    #[command(flatten)]
    flags: Flags,
}

impl StoreCommand {
    /// The member's logging flags; `None` for an operator command.
    #[must_use]
    pub fn log(&self) -> Option<LogFlags> {
        match (&self.operation, &self.flags.config_file) {
            (Some(_), _) => None,
            (None, None) => Some(self.flags.log.clone()),
            // A file that cannot be read is reported when the member starts.
            (None, Some(path)) => crate::flags::read_config_file(path).ok().map(|flags| flags.log),
        }
    }
}

/// Operator commands.
#[derive(Debug, Clone, Subcommand)]
pub enum Operation {
    /// Save, inspect and restore snapshots, in the file format of etcdctl and etcdutl
    #[command(subcommand)]
    Snapshot(SnapshotOperation),
    /// Create a member's data directory from a running etcd or Xebec cluster
    Migrate(MigrateFlags),
    /// Verify the data directory of a stopped member
    Check(CheckFlags),
    /// Print the IDs, the revision and the member list of a stopped member, as JSON
    Inspect {
        /// Data directory of the member.
        #[arg(long)]
        data_dir: PathBuf,
    },
    /// Save a snapshot of a stopped or removed member, with every write in its log
    Export {
        /// Path of the snapshot file to write.
        file: PathBuf,
        /// Data directory of the member.
        #[arg(long)]
        data_dir: PathBuf,
    },
}

/// `xebec store snapshot`.
#[derive(Debug, Clone, Subcommand)]
pub enum SnapshotOperation {
    /// Save a snapshot of a running member
    Save {
        /// Path of the snapshot file to write.
        file: PathBuf,
        #[command(flatten)]
        client: ClientFlags,
    },
    /// Verify a snapshot file and print its hash, revision, key count and size
    Status {
        /// Path of the snapshot file.
        file: PathBuf,
        /// Output format.
        #[arg(short = 'w', long, default_value = "simple")]
        write_out: WriteOut,
    },
    /// Create the data directory of a new cluster's member from a Xebec or etcd snapshot
    Restore(RestoreFlags),
}

/// Output formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum WriteOut {
    /// One line, comma-separated.
    Simple,
    /// One `"Name" : value` line per field.
    Fields,
    /// JSON with etcd's field names.
    Json,
    /// A human-readable table.
    Table,
}

/// The failure of an operator command. The exit code is 1.
#[derive(Debug, thiserror::Error)]
pub enum OperateError {
    /// The member could not run.
    #[error(transparent)]
    Run(#[from] crate::Error),
    /// A snapshot could not be read or written.
    #[error(transparent)]
    Snapshot(#[from] xebec_store_snapshot::SnapshotError),
    /// A data directory could not be created.
    #[error(transparent)]
    Seed(#[from] xebec_store_raft::RestoreError),
    /// A keyspace could not be read or loaded.
    #[error(transparent)]
    Keyspace(#[from] xebec_store_disk::DiskError),
    /// A member rejected a request.
    #[error("{}: {}", endpoint, status.message())]
    Refused {
        /// The member's endpoint.
        endpoint: String,
        /// The status it returned.
        status: Box<tonic::Status>,
    },
    /// The source rejected the snapshot request.
    #[error(
        "{endpoint} rejected the snapshot request: {} (a snapshot needs the root role; --without-history copies \
         key by key instead, keeping revisions and leases of live keys, but not history, users and roles)",
        status.message()
    )]
    NoSnapshot {
        /// The member's endpoint.
        endpoint: String,
        /// The status it returned.
        status: Box<tonic::Status>,
    },
    /// Certificates cannot be used.
    #[error("certificates: {0}")]
    Certificates(#[from] xebec_pki::Error),
    /// The check found this many problems, which were printed.
    #[error("{0} problems found")]
    Damaged(usize),
    /// Any other failure.
    #[error("{0}")]
    Plain(String),
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
}

fn io_error(path: &std::path::Path) -> impl FnOnce(std::io::Error) -> OperateError {
    let path = path.to_owned();
    move |source| OperateError::Io { path, source }
}

/// Runs a member until `stop`, or one command until it is done.
///
/// # Errors
/// [`OperateError`].
pub fn command(command: StoreCommand, stop: CancellationToken) -> BoxFuture<'static, Result<(), OperateError>> {
    // Boxed, so that the future is compiled here once and not in every caller.
    dispatch(command, stop).boxed()
}

async fn dispatch(command: StoreCommand, stop: CancellationToken) -> Result<(), OperateError> {
    if command.version {
        // Scripts parse the first line for the etcd version.
        println!("etcd Version: {SERVER_VERSION}\nXebec Version: {}", env!("CARGO_PKG_VERSION"));
        return Ok(());
    }

    let Some(operation) = command.operation else {
        let names: Vec<OsString> = env::vars_os().map(|(name, _)| name).collect();
        let unrecognized = unrecognized(&StoreCommand::augment_args(Command::new("store")), &names);
        if !unrecognized.is_empty() {
            tracing::warn!(variables = ?unrecognized, "ignoring unrecognized environment variables");
        }
        return Ok(crate::run(command.flags, stop).await?);
    };

    // An interrupted command leaves no usable partial result.
    tokio::select! {
        () = stop.cancelled() => Err(OperateError::Plain("stopped".to_owned())),
        outcome = operate(operation) => outcome,
    }
}

async fn operate(operation: Operation) -> Result<(), OperateError> {
    match operation {
        Operation::Snapshot(SnapshotOperation::Save { file, client }) => save::save(&file, &client).await,
        Operation::Snapshot(SnapshotOperation::Status { file, write_out }) => {
            blocking(move || snapshot_status::print(&file, write_out)).await
        }
        Operation::Snapshot(SnapshotOperation::Restore(flags)) => blocking(move || restore::restore(&flags)).await,
        Operation::Migrate(flags) => migrate::migrate(flags).await,
        Operation::Check(flags) => blocking(move || check::check(&flags)).await,
        Operation::Inspect { data_dir } => blocking(move || stopped::inspect(&data_dir)).await,
        Operation::Export { file, data_dir } => blocking(move || stopped::export(&data_dir, &file)).await,
    }
}

pub(crate) async fn blocking(
    work: impl FnOnce() -> Result<(), OperateError> + Send + 'static,
) -> Result<(), OperateError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| OperateError::Plain(error.to_string()))?
}
