//! The scenarios of the control loops: beside the stock ones, and under simulated faults.

use std::process::Command;

use anyhow::Result;

use crate::{
    build::{self, Need, Profile},
    conformance::stock,
};

/// `cargo xtask parity loops`.
pub fn compare(arguments: &[String]) -> Result<()> {
    let mut command = program("compare", arguments)?;
    command.arg("--kubernetes").arg(stock::programs()?);
    command.arg("--logs").arg(build::cache_dir().join("parity-loops"));
    if !arguments.iter().any(|argument| argument.starts_with("--emulated-version")) {
        command.arg(format!("--emulated-version=1.{}", stock::MINOR));
    }
    build::run_visibly(command.args(arguments))
}

/// `cargo xtask sim loops`.
pub fn simulate(arguments: &[String]) -> Result<()> {
    build::run_visibly(program("simulate", arguments)?.args(arguments))
}

/// Optimised only with `--seeds`: the default ones take less time than that build. The program needs no RocksDB.
fn program(subcommand: &str, arguments: &[String]) -> Result<Command> {
    build::install_missing(Need::Build)?;

    let has_seeds = arguments.iter().any(|argument| argument.starts_with("--seeds"));
    let profile = if has_seeds { Profile::Release } else { Profile::Dev };
    let selection = ["build", "--package=xebec-parity-loops", "--features=xebec-parity-loops/failpoints"];
    build::run_visibly(&mut profile.cargo_without_linking(&selection)?)?;

    let mut command = Command::new(build::target_dir().join(profile.directory_name()).join("xebec-parity-loops"));
    command.arg(subcommand);
    Ok(command)
}
