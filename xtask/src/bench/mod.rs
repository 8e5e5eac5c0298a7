//! Measurements.

pub mod changes;
pub mod cluster;
pub mod control_plane;
pub mod failover;
pub mod store;

use std::{path::Path, process::Command};

use anyhow::Result;

use crate::build::{self, Profile};

/// Builds a load generator, and returns its command against this binary.
fn generator(name: &str, xebec: &Path) -> Result<Command> {
    // Not `dist`: the generator waits for the servers, and a second link-time optimisation would take many minutes.
    // With the product selected too, their dependencies have the features with which a `release` build has compiled them already.
    let [package, binary] = ["--package", "--bin"].map(|flag| format!("{flag}={name}"));
    build::run_visibly(&mut Profile::Release.cargo(&["build", "--package=xebec-cli", &package, &binary])?)?;

    let mut command = Command::new(build::target_dir().join("release").join(name));
    command.arg("--xebec").arg(xebec);
    Ok(command)
}
