//! The reference cluster.

use anyhow::Result;

use crate::build::{self, Need, Profile};

/// Builds `xebec` and the benchmark, and prints a table.
pub fn run() -> Result<()> {
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(Profile::Dist)?;
    let bench = ["--package", "xebec-chaos-internal", "--bin", "xebec-cluster-bench", "--", "--binary"];
    let mut command = Profile::Dist.cargo(&["run", "--quiet"])?;
    command.args(bench).arg(xebec).arg("--guestbook").arg(build::root().join("examples/guestbook"));
    build::run_visibly(&mut command)
}
