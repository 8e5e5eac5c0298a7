//! The Java program in `xtask/clients/fabric8`.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result};
use xebec_machine::shell;

use crate::{
    build,
    conformance::cluster::{IsolatedCluster, KUBECONFIG},
};

const PROJECT: &str = "xtask/clients/fabric8";
/// The reference cluster's nodes have this image.
const SHELL_IMAGE: &str = "xebec.local/busybox:1";

/// Returns the class path.
pub(super) fn compile() -> Result<String> {
    maven(&["compiler:compile", "dependency:copy-dependencies"])?;
    let target = build::root().join(PROJECT).join("target");
    Ok(format!("{0}/classes:{0}/dependency/*", target.display()))
}

/// Runs it with the kubeconfig that the cluster wrote, since reading that is part of the check.
pub(super) fn check(class_path: &str) -> Result<()> {
    let mut java = IsolatedCluster::command(Path::new("java"));
    java.args(["-XX:TieredStopAtLevel=1", "-cp", class_path, "Checks", SHELL_IMAGE]);
    // fabric8 lets many variables override a kubeconfig.
    java.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("KUBECONFIG", KUBECONFIG);
    build::run_visibly(&mut java)
}

/// Compiles it with all warnings as errors, and runs Checkstyle.
pub fn lint() -> Result<()> {
    maven(&["compiler:compile", "checkstyle:check"])
}

fn maven(goals: &[&str]) -> Result<()> {
    let mut maven = Command::new(shell::find_program("mvn").context("Maven and a JDK 25 or later are needed")?);
    build::run_visibly(maven.current_dir(build::root().join(PROJECT)).args(["--batch-mode", "--quiet"]).args(goals))
}
