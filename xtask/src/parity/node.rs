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

    let words = [vec!["compare".into(), "--logs".into(), logs.into()], stock_programs()?].concat();
    run_in_cluster(Profile::Release, &words, arguments)
}

/// `cargo xtask bench node`.
pub fn bench(arguments: &[String]) -> Result<()> {
    ensure!(preflight::is_root(), "the reference cluster needs root");
    run_in_cluster(Profile::Dist, &[vec!["bench".into()], stock_programs()?].concat(), arguments)
}

fn stock_programs() -> Result<Vec<OsString>> {
    let kubelet = stock::programs()?.join("kubelet");
    Ok(vec!["--kubelet".into(), kubelet.into(), "--coredns".into(), programs::coredns()?.into()])
}

/// `cargo xtask agent-upgrade`.
pub fn upgrade(arguments: &[String]) -> Result<()> {
    ensure!(preflight::is_root(), "the reference cluster needs root");
    run_in_cluster(Profile::Release, &["upgrade".into()], arguments)
}

fn run_in_cluster(profile: Profile, words: &[OsString], arguments: &[String]) -> Result<()> {
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(profile)?;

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
