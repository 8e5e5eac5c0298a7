//! The API server and the scheduler against stock ones, and a whole cluster at scale.

use std::{path::Path, process::Command};

use anyhow::Result;

use crate::{
    build::{self, Need, Profile},
    conformance::stock,
};

const GENERATOR: &str = "xebec-apiserver-bench";

/// Installs the stock programs, runs both sides, and prints the table.
pub fn apiserver(options: &[String]) -> Result<()> {
    let mut command = of_dist_build("apiserver")?;
    add_stock_programs(&mut command)?;
    build::run_visibly(command.args(options))
}

/// Runs three masters with hollow nodes, then stock ones unless `--no-stock` is given, and prints the tables.
pub fn scale(options: &[String]) -> Result<()> {
    const NO_STOCK: &str = "--no-stock";

    let mut command = of_dist_build("scale")?;
    if !options.iter().any(|option| option == NO_STOCK) {
        add_stock_programs(&mut command)?;
    }
    build::run_visibly(command.args(options.iter().filter(|option| *option != NO_STOCK)))
}

/// Runs a careless tenant beside a quiet one, and prints what that one has met.
pub fn neighbors(options: &[String]) -> Result<()> {
    build::install_missing(Need::Build)?;
    build::run_visibly(load(&build::xebec(Profile::Release)?, "neighbors")?.args(options))
}

fn add_stock_programs(command: &mut Command) -> Result<()> {
    command.arg("--etcd").arg(build::etcd()?.join("etcd"));
    command.arg("--kubernetes").arg(stock::programs()?);
    Ok(())
}

fn of_dist_build(benchmark: &str) -> Result<Command> {
    build::install_missing(Need::Build)?;
    load(&build::xebec(Profile::Dist)?, benchmark)
}

/// The load generator's command for one benchmark of this `xebec`.
pub fn load(xebec: &Path, benchmark: &str) -> Result<Command> {
    let mut command = super::generator(GENERATOR, xebec)?;
    command.arg(benchmark);
    Ok(command)
}
