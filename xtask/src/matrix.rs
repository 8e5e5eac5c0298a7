//! `cargo xtask matrix`: runs `xebec chaos --matrix` beside the etcd that the store is compatible with
//! (`docs/testing/gray-failures.md`).

use std::{os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context as _, Result};

use crate::build::{self, Need, Profile};

pub fn run(arguments: &[String]) -> Result<()> {
    build::install_missing(Need::Cluster)?;
    let mut command = Command::new(build::xebec(Profile::Release)?);
    command.args(["chaos", "--matrix"]).args(arguments);

    if !arguments.iter().any(|argument| argument == "--installed") {
        let etcd = build::etcd()?;
        command.arg("--etcd").arg(etcd.join("etcd")).arg("--etcd-results").arg(etcd.join("matrix.json"));
    }
    Err(command.exec()).context("failed to start xebec")
}
