//! `cargo xtask arm64`: a hollow cluster's data goes from amd64 to arm64 under QEMU, and back.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use super::Architecture;
use crate::{
    build::{self, Need, Profile},
    conformance::programs,
};

/// A master starts its children by `exec`, so the kernel must know the emulator. Since Linux 6.7 a user namespace has its own
/// `binfmt_misc`, which leaves the machine's alone. The bytes are the ELF header's `e_machine` for arm64.
const START: &str = r#"
mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
printf ':arm64:M:18:%s::%s:' '\xb7\x00' "$(command -v qemu-aarch64)" >/proc/sys/fs/binfmt_misc/register
ip link set lo up
"$XEBEC" cluster up --hollow 2 >/dev/null
kubectl() { "$KUBECTL" --kubeconfig ~/.local/state/xebec/hollow/kubeconfig "$@"; }
"#;
const ON_AMD64: &str = "
kubectl create configmap written --from-literal=by=amd64
kubectl create deployment web --image=web
kubectl rollout status deployment/web --timeout=5m";
const ON_ARM64: &str = "
kubectl get --raw /version | grep linux/arm64
kubectl get configmap written -o yaml | grep 'by: amd64'
kubectl patch configmap written -p 'data: {by: arm64}'
kubectl scale deployment/web --replicas=3
kubectl rollout status deployment/web --timeout=5m";
const BACK_ON_AMD64: &str = "kubectl get configmap written -o yaml | grep 'by: arm64'";

#[derive(clap::Args)]
pub struct Flags {
    /// The arm64 `xebec` to test [default: a development build]
    #[arg(long, value_name = "BINARY")]
    binary: Option<PathBuf>,
}

pub fn run(flags: &Flags) -> Result<()> {
    ensure!(Architecture::native()? == Architecture::Amd64, "this check needs an amd64 machine");
    build::install_missing(Need::Build)?;
    Architecture::Arm64.install_tools();
    let arm64 = flags.binary.clone().map_or_else(|| Architecture::Arm64.cross_build(Profile::Dev), Ok)?;
    let amd64 = build::xebec(Profile::Dev)?;

    let home = std::path::absolute(build::cache_dir().join("arm64"))?;
    if home.exists() {
        fs::remove_dir_all(&home)?;
    }
    fs::create_dir_all(&home)?;

    for (xebec, commands) in [(&amd64, ON_AMD64), (&arm64, ON_ARM64), (&amd64, BACK_ON_AMD64)] {
        println!("starting the cluster with {}", xebec.display());
        with_cluster(xebec, &home, commands)?;
    }
    println!("passed");
    Ok(())
}

/// The end of the PID namespace kills the cluster, so the next start also replays the other architecture's Raft log.
fn with_cluster(xebec: &Path, home: &Path, commands: &str) -> Result<()> {
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]);
    shell.args(["bash", "-ec", &format!("{START}{commands}")]);
    shell.env("HOME", home).env("XEBEC", std::path::absolute(xebec)?).env("KUBECTL", programs::kubectl()?);

    let status =
        shell.env("QEMU_LD_PREFIX", Architecture::Arm64.libraries()).status().context("failed to run unshare")?;
    ensure!(status.success(), "a command failed; the cluster's logs are below {}", home.display());
    Ok(())
}
