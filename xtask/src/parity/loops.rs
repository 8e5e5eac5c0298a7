//! The scenarios of the control loops: beside the stock ones, and under simulated faults.

use std::process::Command;

use anyhow::Result;

use crate::{
    build::{self, Need},
    conformance::stock,
};

/// `cargo xtask parity loops`.
pub fn compare(arguments: &[String]) -> Result<()> {
    let mut command = program("compare")?;
    command.arg("--kubernetes").arg(stock::programs()?);
    command.arg("--logs").arg(build::cache_dir().join("parity-loops"));
    if !arguments.iter().any(|argument| argument.starts_with("--emulated-version")) {
        command.arg(format!("--emulated-version=1.{}", stock::MINOR));
    }
    build::run_visibly(command.args(arguments))
}

/// `cargo xtask sim loops`.
pub fn simulate(arguments: &[String]) -> Result<()> {
    build::run_visibly(program("simulate")?.args(arguments))
}

/// Optimised, since a run has hundreds of scenarios. The program has no store, and so needs no RocksDB.
fn program(subcommand: &str) -> Result<Command> {
    build::install_missing(Need::Build)?;

    let package = "--package=xebec-parity-loops";
    Ok(build::plain_cargo(&["run", "--release", package, "--features=failpoints", "--", subcommand]))
}
