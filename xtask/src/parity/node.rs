//! The node agent beside a stock kubelet and CoreDNS, in a reference cluster of its own.

use std::fs;

use anyhow::{Result, ensure};
use xebec_machine::preflight;

use crate::{
    build::{self, Need, Profile},
    conformance::{cluster::IsolatedCluster, programs, stock},
};

/// `cargo xtask parity node`.
pub fn compare(arguments: &[String]) -> Result<()> {
    ensure!(preflight::is_root(), "the reference cluster needs root");
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(Profile::Release)?;
    let logs = std::path::absolute(build::cache_dir().join("parity-node"))?;
    if logs.exists() {
        fs::remove_dir_all(&logs)?;
    }

    // Not optimised: it mostly waits.
    build::run_visibly(&mut build::cargo(&["build", "--package=xebec-parity-node"])?)?;
    let mut command = IsolatedCluster::command(&build::target_dir().join("debug/xebec-parity-node"));
    command.arg("--xebec").arg(&xebec).arg("--logs").arg(logs);
    command.arg("--kubelet").arg(stock::programs()?.join("kubelet")).arg("--coredns").arg(programs::coredns()?);

    IsolatedCluster::check_no_other()?;
    let cluster = IsolatedCluster::new(xebec);
    let result = cluster.up().and_then(|()| {
        ensure!(command.args(arguments).status()?.success(), "the comparison failed");
        Ok(())
    });
    result.and(cluster.down())
}
