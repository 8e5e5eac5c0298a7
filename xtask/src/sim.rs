//! `cargo xtask sim`: builds the simulator and hands over to it.

use std::process::Command;

use anyhow::Result;

use crate::{
    build::{Need, cargo, install_missing, run_visibly},
    failpoints,
};

/// Runs the simulator with these arguments. Only a run that names a failpoint is built with failpoints.
pub fn run(arguments: &[String]) -> Result<()> {
    install_missing(Need::Build)?;
    let has_failpoint =
        arguments.iter().any(|argument| ["--failpoint", "--plant"].iter().any(|flag| argument.starts_with(flag)));
    let mut command = match has_failpoint {
        true => Command::new(failpoints::simulator()?),
        false => cargo(&["run", "--quiet", "--package", "xebec-store-sim", "--"])?,
    };
    run_visibly(command.args(arguments))
}
