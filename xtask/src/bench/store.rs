//! The store against etcd.

use std::{path::Path, process::Command};

use anyhow::{Result, bail};

use crate::build::{self, Need, Profile};

/// Builds the store and its load generator, runs both sides, and prints the table.
pub fn run(against: Option<&Path>, options: &[String]) -> Result<()> {
    if let Some(etcd) = against.filter(|etcd| !etcd.exists()) {
        bail!("{}: no such file; `apt-get install etcd-server` puts one at /usr/bin/etcd", etcd.display());
    }
    build::install_missing(Need::Build)?;
    let xebec = build::xebec(Profile::Dist)?;
    let mut command = load(&xebec)?;
    if let Some(etcd) = against {
        command.arg("--against").arg(etcd);
    }
    println!("machine: {}", xebec_machine::describe());
    if let Some(etcd) = against {
        println!("against: {}", version(etcd)?);
    }
    build::run_visibly(command.args(options))
}

/// Builds the load generator, and runs it against members of this binary.
pub fn load(xebec: &Path) -> Result<Command> {
    super::generator("xebec-store-bench", xebec)
}

fn version(etcd: &Path) -> Result<String> {
    let output = Command::new(etcd).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
}
