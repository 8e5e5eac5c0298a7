//! What the run does to the reference cluster's machines: backups and restores by the manual's commands, and the nodes' disks.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use xebec_cluster::{Cluster, Host};
use xebec_machine::{process::Slot, shell};

/// The node's data directory, in its host's directory.
const DATA_DIR: &str = "data";

/// Starts a new cluster of installed masters.
pub(super) fn start(cluster: &Cluster) -> Result<()> {
    xebec_cluster::install(cluster)?;
    for master in cluster.spec.masters() {
        fs::create_dir_all(master.dir.join(DATA_DIR))?;
        symlink(cluster.component(&master).log(), service(&master).log())?;
    }
    xebec_cluster::up(cluster)
}

pub(super) fn nodes(cluster: &Cluster) -> Vec<Host> {
    (1..=cluster.spec.workers).map(|number| cluster.spec.worker(number)).collect()
}

/// Also removes what an interrupted run has left.
pub(super) fn remove(cluster: &Cluster) -> Result<()> {
    cluster.spec.masters().iter().try_for_each(|master| service(master).kill())?;
    xebec_cluster::down(cluster)
}

/// A master as `xebec restore` and `xebec join` start it.
fn service(master: &Host) -> Slot {
    Slot::new(&master.dir.join(DATA_DIR), "master")
}

pub(super) fn kill_master(cluster: &Cluster, master: &Host) -> Result<()> {
    service(master).kill()?;
    cluster.component(master).kill()
}

/// Runs an operator's command on a master, and returns its standard output.
fn command(cluster: &Cluster, master: &Host, words: &[&str]) -> Result<String> {
    let namespace = master.network_namespace.as_deref().context("the master has no network namespace")?;
    let network = format!("--net=/run/netns/{namespace}");
    let binary = cluster.spec.binary.display().to_string();
    let config_dir = format!("--config-dir={}", master.dir.join("etc").display());

    let line = [&[&network, "env", "XEBEC_NO_SYSTEMD=1", &binary][..], words, &[&config_dir]].concat();
    shell::run("nsenter", &line)
}

/// Returns the archive.
pub(super) fn back_up(cluster: &Cluster, master: &Host) -> Result<String> {
    Ok(command(cluster, master, &["backup"])?.trim().to_owned())
}

/// Rolls the cluster back to a backup. `master` is then its only master.
pub(super) fn restore(cluster: &Cluster, master: &Host, archive: &str) -> Result<()> {
    cluster.spec.masters().iter().try_for_each(|master| kill_master(cluster, master))?;
    command(cluster, master, &["restore", archive]).map(drop)
}

/// The words of the command that joins a master.
pub(super) fn join_command(cluster: &Cluster, master: &Host) -> Result<String> {
    let printed = command(cluster, master, &["token", "create", "--role=master"])?;
    let line = printed.lines().find_map(|line| line.strip_prefix("xebec "));
    line.map(str::to_owned).context("no join command was printed")
}

pub(super) fn join(cluster: &Cluster, master: &Host, join_command: &str) -> Result<()> {
    command(cluster, master, &join_command.split(' ').collect::<Vec<_>>()).map(drop)
}

pub(super) fn has_image(node: &Host) -> bool {
    image(node).exists()
}

/// Copies the data directory of a running node. That fails if the agent replaces a file meanwhile.
pub(super) fn take_image(node: &Host) -> Result<()> {
    replace_dir(&image(node), &node.dir.join(DATA_DIR))
}

/// The node must be off.
pub(super) fn restore_image(node: &Host) -> Result<()> {
    replace_dir(&node.dir.join(DATA_DIR), &image(node))
}

/// The node must be off. It joins again at its next start.
pub(super) fn lose_disk(node: &Host) -> Result<()> {
    for dir in [DATA_DIR, "kubelet/pods"] {
        fs::remove_dir_all(node.dir.join(dir)).with_context(|| format!("failed to remove {dir} of {}", node.name))?;
    }
    Ok(())
}

fn image(node: &Host) -> PathBuf {
    node.dir.join("image")
}

fn replace_dir(target: &Path, source: &Path) -> Result<()> {
    if target.exists() {
        fs::remove_dir_all(target).with_context(|| format!("failed to remove {}", target.display()))?;
    }
    shell::run("cp", &["--archive", &source.to_string_lossy(), &target.to_string_lossy()]).map(drop)
}
