//! The reference cluster's commands: builds `xebec`, and runs `xebec cluster`.

use std::{os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context as _, Result};
use xebec_machine::ENTRANCE_VARIABLE;

use crate::build::{self, Need, Profile};

/// Runs `xebec cluster` with these arguments. Its hints then say `cargo xtask`.
pub fn run(word: &str, arguments: &[String]) -> Result<()> {
    let is_hollow = arguments.iter().any(|argument| argument.starts_with("--hollow"));
    build::install_missing(if word == "up" && !is_hollow { Need::Cluster } else { Need::Build })?;
    let mut command = Command::new(build::xebec(Profile::Dev)?);
    command.args(["cluster", word]).args(arguments).env(ENTRANCE_VARIABLE, "cargo xtask");
    // By exec, so that signals and the exit code need no forwarding.
    Err(command.exec()).context("cannot start xebec")
}
