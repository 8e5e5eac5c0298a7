//! The directories that each node has to itself, at the paths that the manifests of plugins name.
//!
//! A node's runtime has a mount namespace in which those paths lead into the host's directory, and its agent joins it. That
//! directory is a shared mount, so the volumes that are mounted there are seen by the machine, and by a runtime that has restarted.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use xebec_machine::{mounts, preflight::CNI_BIN_DIR, shell};

use crate::{ClusterSpec, Host};

const ENTER: &str = include_str!("enter-node.sh");
/// The node's `/run`. It exists from the start of its runtime until its containers are removed.
const RUN_DIR: &str = "run";
/// Where `ctr` on the machine makes the pipes that a node's shims open.
const FIFO_DIR: &str = "/run/containerd/fifo";
/// The examples' volumes, and the resolver that `/etc/resolv.conf` may link to.
const KEPT_DIRS: [&str; 4] = ["/var/lib/xebec", "/run/systemd/resolve", "/run/resolvconf", "/run/NetworkManager"];

/// Where a node's runtime and agent find its directories.
pub(crate) struct NodePaths {
    pub(crate) kubelet: PathBuf,
    pub(crate) device_plugins: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) cni_bin: PathBuf,
}

impl NodePaths {
    pub(crate) fn of(host: &Host) -> Self {
        let [kubelet, device_plugins, log, cni_bin] = if has_own_mounts(host) {
            ["/var/lib/kubelet", "/var/lib/kubelet/device-plugins", "/var/log", "/opt/cni/bin"].map(PathBuf::from)
        } else {
            ["kubelet", "device-plugins", "log", CNI_BIN_DIR].map(|path| host.dir.join(path))
        };
        Self { kubelet, device_plugins, log, cni_bin }
    }
}

/// Prepares the host's directory, before its runtime starts.
pub(crate) fn share(host: &Host) -> Result<()> {
    for dir in [host.dir.join(RUN_DIR).join("containerd"), FIFO_DIR.into()] {
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    copy_cni_plugins(&host.dir.join("opt-cni/bin")).context("failed to copy the CNI plugins")?;

    let dir = host.dir.to_string_lossy();
    if !is_shared(host) {
        // Private first, to leave the peer group of the machine's mount.
        shell::run("mount", &["--rbind", "--make-rprivate", &dir, &dir])?;
        shell::run("mount", &["--make-rshared", &dir])?;
    }
    Ok(())
}

/// Copies and not links, since a plugin's installer may overwrite them.
fn copy_cni_plugins(target: &Path) -> Result<()> {
    if target.exists() {
        return Ok(());
    }

    let partial = target.with_extension("partial");
    fs::create_dir_all(&partial)?;
    shell::run(
        "cp",
        &["--recursive", "--dereference", "--no-target-directory", CNI_BIN_DIR, &partial.to_string_lossy()],
    )?;
    Ok(fs::rename(partial, target)?)
}

/// Gives the runtime's socket its usual path too. A symbolic link would lead nowhere in a pod that mounts its directory.
pub(crate) fn link_runtime_socket(host: &Host) -> Result<()> {
    if has_own_mounts(host) {
        let [socket, usual] =
            [host.dir.clone(), host.dir.join(RUN_DIR).join("containerd")].map(|dir| dir.join("containerd.sock"));
        if usual.exists() {
            fs::remove_file(&usual)?;
        }
        fs::hard_link(socket, &usual).with_context(|| format!("failed to create {}", usual.display()))?;
    }
    Ok(())
}

/// Unmounts all that is in the host's directory, and empties `/run` as a reboot does.
pub(crate) fn unshare(host: &Host) -> Result<()> {
    if is_shared(host) {
        shell::run("umount", &["--lazy", &host.dir.to_string_lossy()])?;
    }
    // Only now: what was mounted before the directory was shared is listed twice until then.
    for mount in mounts::under(&host.dir)? {
        shell::run("umount", &["--lazy", &mount])?;
    }

    let run = host.dir.join(RUN_DIR);
    if run.exists() {
        fs::remove_dir_all(&run).with_context(|| format!("cannot remove {}", run.display()))?;
    }
    Ok(())
}

fn is_shared(host: &Host) -> bool {
    shell::succeeds("mountpoint", &["--quiet", &host.dir.to_string_lossy()])
}

/// A runtime that an earlier release started sees the machine's directories, and so must its agent.
fn has_own_mounts(host: &Host) -> bool {
    host.dir.join(RUN_DIR).exists()
}

/// The command line that runs `argv` with the node's paths. Each program replaces the one before, so the PID stays.
pub fn in_node(spec: &ClusterSpec, host: &Host, argv: Vec<String>) -> Vec<String> {
    if !has_own_mounts(host) {
        return argv;
    }

    let program = argv.first().and_then(|program| shell::find_program(program));
    let mut kept: Vec<&Path> = KEPT_DIRS.into_iter().chain([FIFO_DIR]).map(Path::new).collect();
    kept.extend(program.as_deref().and_then(Path::parent));
    kept.extend(spec.binary.parent());
    kept.push(&spec.dir);
    kept.retain(|dir| dir.is_dir());

    let mut command: Vec<_> =
        ["unshare", "--mount", "--propagation=unchanged", "sh", "-ec", ENTER, "sh"].map(str::to_owned).into();
    command.extend([host.dir.as_path()].iter().chain(&kept).map(|dir| dir.display().to_string()));
    command.push("--".to_owned());
    command.extend(argv);
    command
}

/// The command line that runs `argv` in the mount namespace of the node's runtime, as on a real machine. From another one, a bind
/// mount would reach the runtime without its options.
pub(crate) fn beside_runtime(runtime_pid: impl Display, argv: Vec<String>) -> Vec<String> {
    let enter = ["nsenter", "--mount", "--wd", &format!("--target={runtime_pid}"), "--"].map(str::to_owned);
    enter.into_iter().chain(argv).collect()
}
