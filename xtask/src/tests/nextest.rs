//! cargo-nextest, which runs each test in a process of its own, side by side, and shows each one's time.

use std::{env, path::PathBuf, process::Command};

use anyhow::Result;
use xebec_machine::shell;

use crate::{
    build::{self, plain_cargo, run_visibly},
    conformance::programs::from_conda_forge,
};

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

    let name = format!("nextest-{VERSION}");
    let downloaded = from_conda_forge(&name, &format!("{PROGRAM}={VERSION}"), PROGRAM);
    downloaded.or_else(|error| {
        eprintln!("compiling {PROGRAM} once, since conda-forge's is not to be had: {error:#}");
        let prefix = std::path::absolute(build::cache_dir().join(name))?;
        let mut install = plain_cargo(&["install", "--locked", "--debug", PROGRAM, "--version", VERSION, "--root"]);
        // Not in the checkout, whose settings are Xebec's.
        run_visibly(install.arg(&prefix).current_dir(env::temp_dir()).env_remove("CARGO_TARGET_DIR"))?;
        Ok(prefix.join("bin").join(PROGRAM))
    })
}
