//! `cargo xtask parity api`: the API server beside kube-apiserver.

use std::{path::PathBuf, process::Command};

use anyhow::{Result, ensure};
use clap::Args;

use crate::{
    build::{self, Need, Profile},
    conformance::programs,
};

/// Relative to the checkout.
const OWN_MANIFESTS: [&str; 4] = [
    "lib/extreme-objects/src/ordinary.json",
    "examples/guestbook",
    "examples/notebook/crds",
    "xtask/clients/go/dra-driver/workload.yaml",
];

#[derive(Args)]
pub struct Flags {
    /// YAML or JSON files, or directories of them [default: the project's own]
    #[arg(long, value_name = "PATH", num_args = 1..)]
    manifests: Vec<PathBuf>,
    /// Print every difference, not only those that fail the run
    #[arg(long)]
    verbose: bool,
}

pub fn compare(flags: &Flags) -> Result<()> {
    build::install_missing(Need::Build)?;
    let mut manifests = flags.manifests.iter().map(std::path::absolute).collect::<Result<Vec<_>, _>>()?;
    if manifests.is_empty() {
        manifests.extend(OWN_MANIFESTS.map(|path| build::root().join(path)));
    }

    let xebec = build::xebec(Profile::Dev)?;
    build::run_visibly(&mut build::cargo(&["build", "--package=xebec-apiserver-bench"])?)?;

    let mut command = Command::new(build::target_dir().join("debug/xebec-apiserver-bench"));
    command.arg("--xebec").arg(xebec).arg("parity").arg("--etcd").arg(build::etcd()?.join("etcd"));
    command.arg("--kubernetes").arg(programs::kubernetes_server()?).arg("--manifests").args(manifests);
    ensure!(command.args(flags.verbose.then_some("--verbose")).status()?.success(), "the comparison failed");
    Ok(())
}
