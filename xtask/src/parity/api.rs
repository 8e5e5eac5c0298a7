//! `cargo xtask parity api`: the API server beside kube-apiserver.

use std::{path::PathBuf, process::Command};

use anyhow::{Result, ensure};
use clap::Args;

use crate::{
    build::{self, Need, Profile},
    conformance::stock,
};

/// Relative to the checkout.
const OWN_MANIFESTS: [&str; 4] = [
    "fuzz/extreme-objects/src/ordinary.json",
    "examples/guestbook",
    "examples/notebook/crds",
    "xtask/clients/go/dra-driver/workload.yaml",
];
/// Kinds and fields that the earlier versions do not all serve.
const NEWEST_MANIFESTS: &str = "apiserver/bench/src/parity/newest.yaml";

const SEQUENCES_DEFAULT: u64 = 40;

#[derive(Args)]
pub struct Flags {
    /// Send single writes of the objects in these YAML or JSON files or directories, and no sequences unless asked [default: the project's own]
    #[arg(long, value_name = "PATH", num_args = 1..)]
    manifests: Vec<PathBuf>,
    /// Run this many sequences, and no single writes unless --manifests is given [default: 40]
    #[arg(long, value_name = "N")]
    sequences: Option<u64>,
    /// Seed of the first sequence. Alone, it replays that sequence and prints each step [default: 1]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// The Kubernetes version that both sides serve
    #[arg(long, value_name = "VERSION", default_value_t = newest_version())]
    emulated_version: String,
    /// Print every difference, not only those that fail the run
    #[arg(long)]
    verbose: bool,
}

fn newest_version() -> String {
    format!("1.{}", stock::MINOR)
}

pub fn compare(flags: &Flags) -> Result<()> {
    build::install_missing(Need::Build)?;
    let mut manifests = flags.manifests.iter().map(std::path::absolute).collect::<Result<Vec<_>, _>>()?;
    let is_selective = !manifests.is_empty() || flags.sequences.is_some() || flags.seed.is_some();
    let sequences =
        flags.sequences.unwrap_or(if is_selective { flags.seed.is_some().into() } else { SEQUENCES_DEFAULT });
    if !is_selective {
        manifests.extend(OWN_MANIFESTS.map(|path| build::root().join(path)));
        if flags.emulated_version == newest_version() {
            manifests.push(build::root().join(NEWEST_MANIFESTS));
        }
    }

    let xebec = build::xebec(Profile::Dev)?;
    build::run_visibly(&mut build::cargo(&["build", "--package=xebec-apiserver-bench"])?)?;

    let mut command = Command::new(build::target_dir().join("debug/xebec-apiserver-bench"));
    command.arg("--xebec").arg(xebec).arg("parity").arg("--etcd").arg(build::etcd()?.join("etcd"));
    command.arg("--kubernetes").arg(stock::programs()?);
    command.arg(format!("--sequences={sequences}")).arg(format!("--seed={}", flags.seed.unwrap_or(1)));
    command.arg(format!("--emulated-version={}", flags.emulated_version));
    // Saves kube-apiserver CPU time, for some memory.
    command.env("GOGC", "400");
    for path in manifests {
        command.arg("--manifests").arg(path);
    }
    ensure!(command.args(flags.verbose.then_some("--verbose")).status()?.success(), "the comparison failed");
    Ok(())
}
