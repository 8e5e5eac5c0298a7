//! The flags of the gray failure matrix.

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use clap::{Args, value_parser};

use super::cell::Role;

/// Stores are compared after 20 s, and for as long again.
const STORE_CELL_TIME: Duration = Duration::from_secs(40);
/// The virtual IP must serve after 10 s, and the stalls grow for about as long.
const INSTALLED_CELL_TIME: Duration = Duration::from_secs(25);
const JOBS_DEFAULT: u8 = 4;

const NOT_IN_A_MATRIX: [&str; 21] = [
    "time",
    "seed",
    "workload",
    "rate",
    "endpoints",
    "hollow",
    "reference",
    "kubeconfig",
    "upgrade_to",
    "disk",
    "until_violated",
    "judge",
    "summary",
    "concurrency",
    "fault_duration",
    "fault_interval",
    "request_timeout",
    "outage_max",
    "runs",
    "data",
    "conditions",
];
const OWN_COMMANDS: [&str; 4] = ["fault_command", "fault_keeps_quorum", "workload_command", "export"];

#[derive(Clone, Debug, Default, Args)]
pub struct MatrixFlags {
    /// Inject each gray failure into the leader and into a follower, of three and of five members, and compare with --etcd. With
    /// --installed, inject them into the holder of the virtual IP. --faults, --victim and --members select cells.
    #[arg(long = "matrix", id = "matrix", conflicts_with_all = NOT_IN_A_MATRIX, conflicts_with_all = OWN_COMMANDS)]
    pub(crate) is_chosen: bool,
    /// With --matrix: only the cells in which the faulty host has this role in the store [default: both].
    #[arg(long, value_enum, requires = "matrix")]
    pub(crate) victim: Option<Role>,
    /// With --matrix: how long a fault lasts [default and minimum: 40s, with --installed 25s].
    #[arg(long, value_name = "DURATION", value_parser = xebec_duration::parse_or_seconds, requires = "matrix")]
    cell_time: Option<Duration>,
    /// With --matrix: cells that run at the same time, up to 8 [default: 4].
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=8))]
    #[arg(requires = "matrix", conflicts_with = "installed")]
    jobs: Option<u8>,
    /// With --matrix: a file that keeps etcd's results between runs. etcd then runs only for new cells, and beside failing ones.
    #[arg(long, value_name = "FILE", requires = "matrix", conflicts_with = "installed")]
    pub(super) etcd_results: Option<PathBuf>,
}

impl MatrixFlags {
    /// clap waives `requires` beside a flag that conflicts with the required one, such as `--time`.
    pub(crate) fn validate(&self) -> Result<()> {
        let is_given =
            self.victim.is_some() || self.cell_time.is_some() || self.jobs.is_some() || self.etcd_results.is_some();
        ensure!(self.is_chosen || !is_given, "--victim, --cell-time, --jobs and --etcd-results need --matrix");
        Ok(())
    }

    pub(super) fn store_cell_time(&self) -> Result<Duration> {
        self.cell_time(STORE_CELL_TIME)
    }

    pub(crate) fn installed_cell_time(&self) -> Result<Duration> {
        self.cell_time(INSTALLED_CELL_TIME)
    }

    fn cell_time(&self, minimum: Duration) -> Result<Duration> {
        let time = self.cell_time.unwrap_or(minimum);
        ensure!(time >= minimum, "--cell-time must be at least {minimum:?}: a shorter fault ends before it is judged");
        Ok(time)
    }

    pub(super) fn jobs(&self) -> u8 {
        self.jobs.unwrap_or(JOBS_DEFAULT)
    }
}
