//! The phase `maintenance`: what an operator waits for in a cluster of this size.

use std::{fs, path::Path, time::Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use xebec_machine::shell;

use super::{
    cluster::{Cluster, STALL_MAX},
    masters,
};
use crate::{
    api::{MERGE, until},
    objects::named,
};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MARKER: &str = "before-the-pods";

/// Makes the change that [`measure`] looks for, so that all of the workload's changes come after it.
pub async fn prepare(cluster: &Cluster) -> Result<()> {
    cluster.api.create_with_retries(CONFIG_MAPS, named("v1", "ConfigMap", MARKER).to_string()).await?;
    let patch = json!({"data": {"state": "changed"}}).to_string();
    cluster.api.patch(&format!("{CONFIG_MAPS}/{MARKER}"), MERGE, patch).await
}

pub async fn measure(cluster: &mut Cluster, xebec: &Path) -> Result<()> {
    cluster.begin("maintenance")?;
    find_change(cluster, xebec).await?;
    back_up_and_restore(cluster, xebec).await?;
    restart_leader(cluster).await
}

async fn find_change(cluster: &Cluster, xebec: &Path) -> Result<()> {
    let object = format!("configmap/{MARKER}");
    let search = async || {
        let (printed, seconds) =
            timed(xebec, &["changes", &object, "-n=default", "--kubeconfig", &cluster.kubeconfig]).await?;
        ensure!(printed.contains("changed"), "the change is not shown: {printed}");
        Ok(seconds)
    };
    cluster.record("`xebec changes` finds one change, s", until("the change is found", STALL_MAX, search).await?);
    Ok(())
}

/// These masters are not installed, so the store's snapshot stands for a backup.
async fn back_up_and_restore(cluster: &Cluster, xebec: &Path) -> Result<()> {
    let scratch = cluster.masters[0].data_dir.with_file_name("maintenance");
    fs::create_dir(&scratch)?;
    let [snapshot, restored] = ["snapshot.db", "restored"].map(|name| scratch.join(name).display().to_string());

    let endpoint = masters::url(cluster.masters[0].store_port);
    let [ca, certificate, key] = ["etcd/ca.crt", "apiserver-etcd-client.crt", "apiserver-etcd-client.key"]
        .map(|name| cluster.credentials.file(name));
    let connection = ["--endpoints", &endpoint, "--cacert", &ca, "--cert", &certificate, "--key", &key];
    let (_, seconds) = timed(xebec, &[&["store", "snapshot", "save", &snapshot], &connection[..]].concat()).await?;
    cluster.record("A snapshot is saved, s", seconds);
    cluster.record("Size of the snapshot, MiB", fs::metadata(&snapshot)?.len() as f64 / f64::from(1 << 20));

    let (_, seconds) = timed(xebec, &["store", "snapshot", "restore", &snapshot, "--data-dir", &restored]).await?;
    cluster.record("The snapshot is restored, s", seconds);
    Ok(fs::remove_dir_all(scratch)?)
}

async fn restart_leader(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.depose_leader().await?;
    let stopping = Instant::now();
    cluster.masters[leader].stop().await?;
    cluster.record("The leading master stops, s", stopping.elapsed().as_secs_f64());

    let starting = Instant::now();
    cluster.restart(leader).await?;
    cluster.record("It starts and is ready, s", starting.elapsed().as_secs_f64());

    cluster.until_warm(leader).await?;
    cluster.until_pods_are_ready().await
}

/// What the command prints, and its seconds. It runs on another thread, since the benchmark's watches must go on.
async fn timed(xebec: &Path, arguments: &[&str]) -> Result<(String, f64)> {
    let program = xebec.display().to_string();
    let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();

    let run = move || {
        let started = Instant::now();
        let printed = shell::run(&program, &arguments.iter().map(String::as_str).collect::<Vec<_>>())?;
        Ok((printed, started.elapsed().as_secs_f64()))
    };
    tokio::task::spawn_blocking(run).await?
}
