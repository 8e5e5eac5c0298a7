//! `cargo xtask sim`: builds the simulator and hands over to it.

use std::process::Command;

use anyhow::Result;

use crate::{
    build::{Need, install_missing, run_visibly},
    failpoints, parity,
};

/// Runs the simulator with these arguments.
pub fn run(arguments: &[String]) -> Result<()> {
    if let [first, rest @ ..] = arguments
        && first == "loops"
    {
        return parity::loops::simulate(rest);
    }

    install_missing(Need::Build)?;
    run_visibly(Command::new(failpoints::simulator()?).args(arguments))
}
