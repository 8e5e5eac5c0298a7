//! The released command lines of a run.

use std::{path::PathBuf, time::Duration};

use anyhow::Result;
use clap::Args;
use futures::future::LocalBoxFuture;
use live::run::DiskNames;
use tokio_util::sync::CancellationToken;

/// The flags that `xebec chaos` had in release 0.2.
#[derive(Clone, Debug, Args)]
pub struct Flags {
    /// Duration of the run, such as 90s, 10m or 3h.
    #[arg(long, default_value = "5m", value_parser = xebec_duration::parse_or_seconds)]
    pub time: Duration,
    /// Random seed for faults and workloads [default: random, printed].
    #[arg(long)]
    pub seed: Option<u64>,
    /// Faults by name, comma-separated; `none` for none, `list` to list them [default: all that are possible].
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<String>,
    /// Workloads by name, comma-separated; `none` for none, `list` to list them [default: all, with --endpoints all but `compaction`].
    #[arg(long, value_delimiter = ',')]
    pub workload: Vec<String>,
    /// Limit on requests per second, over all workloads [default: none].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// Client URLs of a running store: run clients and checks only, without built-in faults. The run's keys, below `chaos/`, are
    /// deleted at the end; the store is compacted only with `--workload compaction`.
    #[arg(long, value_delimiter = ',', conflicts_with = "etcd")]
    pub endpoints: Vec<String>,
    /// CA bundle for https:// --endpoints (PEM).
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub cacert: Option<PathBuf>,
    /// Client certificate for --endpoints (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    pub cert: Option<PathBuf>,
    /// The private key of --cert (PEM).
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Test a control plane instead of a store: three masters, and N hollow nodes per worker host.
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "2", conflicts_with_all = ["endpoints", "etcd"])]
    pub hollow: Option<u8>,
    /// Test a control plane with real containers.
    #[arg(long, conflicts_with_all = ["endpoints", "etcd", "hollow"])]
    pub reference: bool,
    /// Test the running cluster of this kubeconfig: clients and checks only, without built-in faults.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["endpoints", "etcd", "hollow", "reference"])]
    pub kubeconfig: Option<PathBuf>,
    /// Path of an etcd binary to test instead of xebec store.
    #[arg(long)]
    pub etcd: Option<PathBuf>,
    /// Path of the xebec binary to test [default: this one].
    #[arg(long)]
    pub binary: Option<PathBuf>,
    /// Path of a second xebec binary, for rolling upgrades and downgrades.
    #[arg(long, value_name = "BINARY")]
    pub upgrade_to: Option<PathBuf>,
    /// When the members' simulated disks make directory entries durable.
    #[arg(long, value_enum, default_value = "strict")]
    pub disk: DiskNames,
    /// Stop at the first violation, for runs that are expected to fail.
    #[arg(long)]
    pub until_violated: bool,
    /// Check the recorded history in a run's folder again, without running anything.
    #[arg(long = "check", alias = "judge", value_name = "FOLDER")]
    pub judge: Option<PathBuf>,
    /// Print a Markdown summary of the runs in these folders, without running anything.
    #[arg(long, value_name = "FOLDER", num_args = 1.., conflicts_with = "judge")]
    pub summary: Vec<PathBuf>,
    /// Directory in which the run's folder is created.
    #[arg(long, default_value = "chaos-runs")]
    pub out: PathBuf,
}

/// All flags of `xebec chaos`.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct CommandLine {
    #[command(flatten)]
    flags: live::run::Flags,
}

impl CommandLine {
    /// Runs what the flags ask for.
    ///
    /// # Errors
    /// Something was violated or left undecided, or the run could not be made.
    pub async fn run(self, stop: CancellationToken) -> Result<()> {
        self.flags.run(stop).await
    }
}

/// Runs it all; prints where the report is.
///
/// # Errors
/// Something was violated or left undecided, or the run could not be made.
#[deprecated(note = "lacks newer flags; use `CommandLine::run`")]
pub fn run(flags: Flags, stop: CancellationToken) -> LocalBoxFuture<'static, Result<()>> {
    let Flags {
        time,
        seed,
        faults,
        workload,
        rate,
        endpoints,
        cacert,
        cert,
        key,
        hollow,
        reference,
        kubeconfig,
        etcd,
        binary,
        upgrade_to,
        disk,
        until_violated,
        judge,
        summary,
        out,
    } = flags;
    live::run::Flags {
        time,
        seed,
        faults,
        workload,
        rate,
        endpoints,
        cacert,
        cert,
        key,
        hollow,
        reference,
        kubeconfig,
        etcd,
        binary,
        upgrade_to,
        disk,
        until_violated,
        judge,
        summary,
        out,
        ..Default::default()
    }
    .run(stop)
}
