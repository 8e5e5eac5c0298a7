//! The API server and the scheduler against stock ones, and a whole cluster at scale.

use std::{path::Path, process::Command};

use anyhow::Result;

use crate::{
    build::{self, Need, Profile},
    conformance::programs,
};

/// Installs the stock programs, runs both sides, and prints the table.
pub fn apiserver(options: &[String]) -> Result<()> {
    let mut command = of_dist_build("apiserver")?;
    command.arg("--etcd").arg(build::etcd()?.join("etcd")).arg("--kubernetes").arg(programs::kubernetes_server()?);
    build::run_visibly(command.args(options))
}

/// Runs three masters with hollow nodes, and prints the table.
pub fn scale(options: &[String]) -> Result<()> {
    build::run_visibly(of_dist_build("scale")?.args(options))
}

fn of_dist_build(benchmark: &str) -> Result<Command> {
    build::install_missing(Need::Build)?;
    load(&build::xebec(Profile::Dist)?, benchmark)
}

/// The load generator's command for one benchmark of this `xebec`.
pub fn load(xebec: &Path, benchmark: &str) -> Result<Command> {
    // Not `dist`: the generator waits for the servers, and a second link-time optimisation would take many minutes.
    let mut command =
        Profile::Release.cargo(&["run", "--quiet", "--package", "xebec-apiserver-bench", "--", "--xebec"])?;
    command.arg(xebec).arg(benchmark);
    Ok(command)
}
