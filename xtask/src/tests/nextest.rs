//! cargo-nextest, which runs each test in a process of its own, side by side, and shows each one's time.

use std::{path::PathBuf, process::Command};

use anyhow::Result;
use xebec_machine::shell;

use crate::{build, conformance::programs::rust_program};

/// The release that is installed if the machine has none. `.config/nextest.toml` names the oldest that works.
const VERSION: &str = "0.9.132";
const PROGRAM: &str = "cargo-nextest";

/// `cargo nextest run`, with the features and the RocksDB of every development build.
pub fn command() -> Result<Command> {
    let cargo = build::cargo(&["run"])?;

    let mut command = Command::new(program()?);
    command.current_dir(build::root()).arg("nextest").args(cargo.get_args());
    for (name, value) in cargo.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    Ok(command)
}

/// The machine's own, or else conda-forge's, or else one that is compiled once.
fn program() -> Result<PathBuf> {
    if let Some(installed) = shell::find_program(PROGRAM) {
        return Ok(installed);
    }

    rust_program("nextest", PROGRAM, VERSION)
}
