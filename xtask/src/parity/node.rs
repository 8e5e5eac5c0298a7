//! The node agent beside its stock counterparts, and through an upgrade, in a reference cluster of its own.

use std::{ffi::OsString, fs};

use anyhow::{Result, ensure};
use xebec_machine::preflight;

use crate::{
    build::{self, Need, Profile},
    conformance::{cluster::IsolatedCluster, programs, stock},
};

/// `cargo xtask parity node`.
pub fn compare(arguments: &[String]) -> Result<()> {
    ensure!(preflight::is_root(), "the reference cluster needs root");
    let logs = std::path::absolute(build::cache_dir().join("parity-node"))?;
    if logs.exists() {
        fs::remove_dir_all(&logs)?;
    }

    let mut words = vec!["compare".into()];
    for (flag, path) in
        [("--logs", logs), ("--kubelet", stock::programs()?.join("kubelet")), ("--coredns", programs::coredns()?)]
    {
        words.extend([flag.into(), path.into()]);
    }
    run_in_cluster(&words, arguments)
}

/// `cargo xtask agent-upgrade`.
pub fn upgrade(arguments: &[String]) -> Result<()> {
    ensure!(preflight::is_root(), "the reference cluster needs root");
    run_in_cluster(&["upgrade".into()], arguments)
}

fn run_in_cluster(words: &[OsString], arguments: &[String]) -> Result<()> {
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(Profile::Release)?;

    // Not optimised: it mostly waits.
    build::run_visibly(&mut build::cargo(&["build", "--package=xebec-parity-node"])?)?;
    let mut command = IsolatedCluster::command(&build::target_dir().join("debug/xebec-parity-node"));
    command.arg("--xebec").arg(&xebec).args(words);

    IsolatedCluster::check_no_other()?;
    let cluster = IsolatedCluster::new(xebec);
    let result = cluster.up().and_then(|()| {
        ensure!(command.args(arguments).status()?.success(), "the run failed");
        Ok(())
    });
    result.and(cluster.down())
}
