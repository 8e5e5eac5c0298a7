//! Dynamic resource allocation from end to end: eight pods compete for four devices while leaders and an agent are killed.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{GO_MODULE, allocations::Holders};
use crate::{
    conformance::{cluster::IsolatedCluster, oci::Store, programs},
    wait,
};

const WORKLOAD: &str = include_str!("../../clients/go/dra-driver/workload.yaml");
const DRIVER: &str = include_str!("../../clients/go/dra-driver/driver.yaml");
const CLAIMS: &str = "/apis/resource.k8s.io/v1/resourceclaims";
/// The devices that the workload's selector matches.
const DEVICES: [&str; 4] = ["n1/widget-1", "n1/widget-2", "n2/widget-1", "n2/widget-2"];
const LEADER_KILLS: usize = 3;
const WAIT_MAX: Duration = Duration::from_secs(120);

/// The device of each running pod, by the pod's name.
type Users = BTreeMap<String, String>;

pub(super) fn build_image(dir: &Path) -> Result<PathBuf> {
    let binary = dir.join("dra-driver");
    programs::go_build(&format!("{GO_MODULE}/dra-driver"), &binary)?;

    let images = dir.join("images");
    if images.exists() {
        fs::remove_dir_all(&images)?;
    }
    let store = Store::create(&images)?;
    let layer = store.layer(|tree| tree.program(&binary, "/dra-driver"))?;
    store.image("dra-driver:1", &[&layer], json!({"Entrypoint": ["/dra-driver"]}))?;
    Ok(images)
}

pub(super) fn check(cluster: &IsolatedCluster) -> Result<()> {
    apply(WORKLOAD)?;
    for node in ["n1", "n2"] {
        apply(&DRIVER.replace("{node}", node))?;
    }
    let mut users = wait_for_users(&Users::new())?;
    let runtime = kubectl("get node n1 --output=jsonpath={.status.nodeInfo.containerRuntimeVersion}")?;
    println!("devices: containers on {runtime} read their devices: {users:?}");

    for _ in 0..LEADER_KILLS {
        users = replace_users_across_failover(cluster, &users)?;
    }
    delete_users_while_agent_is_down(cluster)?;
    remove_driver()
}

fn kubectl(args: &str) -> Result<String> {
    IsolatedCluster::kubectl(&programs::kubectl()?, &args.split(' ').collect::<Vec<_>>(), "")
}

fn apply(manifests: &str) -> Result<()> {
    IsolatedCluster::kubectl(&programs::kubectl()?, &["apply", "--filename=-"], manifests).map(drop)
}

/// Waits until each device is in one container, and none in a `former` one.
fn wait_for_users(former: &Users) -> Result<Users> {
    let users = wait::until("each device has a new user", WAIT_MAX, || {
        let running = kubectl("get pods --selector=app=user --field-selector=status.phase=Running --output=name")?;
        let is_settled =
            running.lines().count() == DEVICES.len() && !running.lines().any(|pod| former.contains_key(pod));
        ensure!(is_settled, "running: {running:?}");

        let mut users = Users::new();
        for pod in running.lines() {
            users.insert(pod.to_owned(), kubectl(&format!("logs {pod}"))?.trim().to_owned());
        }
        ensure!(DEVICES.iter().all(|device| users.values().any(|own| own == device)), "the containers have {users:?}");
        Ok(users)
    });
    users.with_context(|| kubectl("get events --field-selector=type=Warning").unwrap_or_default())
}

/// Frees the devices, and kills the leading scheduler's master as soon as it has given one of them to a waiting pod.
fn replace_users_across_failover(cluster: &IsolatedCluster, users: &Users) -> Result<Users> {
    let leader = wait::until("a scheduler leads", WAIT_MAX, || {
        let hosts = cluster.host(&["list"])?;
        let line = hosts.lines().find(|line| line.contains("scheduler")).with_context(|| hosts.clone())?;
        Ok(line.split(' ').next().unwrap_or_default().to_owned())
    })?;
    let before: Value = serde_json::from_str(&kubectl(&format!("get --raw {CLAIMS}"))?)?;

    // The last pod stays until after the kill, so that the next leader has a device to allocate too.
    let pods: Vec<&str> = users.keys().map(String::as_str).collect();
    let (last, others) = pods.split_last().context("no pod runs")?;
    kubectl(&format!("delete --wait=false {}", others.join(" ")))?;
    wait::until("the old leader allocates a device", WAIT_MAX, || {
        let bound = kubectl("get pods --selector=app=user --field-selector=spec.nodeName!= --output=name")?;
        ensure!(bound.lines().any(|pod| !users.contains_key(pod)), "no new pod has a node");
        Ok(())
    })?;
    cluster.host(&["kill", &leader])?;
    wait::until("the API takes writes", WAIT_MAX, || {
        kubectl(&format!("delete --wait=false --ignore-not-found {last}"))
    })?;
    let users = wait_for_users(users)?;

    let version = before["metadata"]["resourceVersion"].as_str().unwrap_or_default();
    let events = kubectl(&format!("get --raw {CLAIMS}?watch=1&timeoutSeconds=2&resourceVersion={version}"))?;
    let grants = Holders::of_claims(&before, &events)?.grants;
    ensure!(grants >= DEVICES.len(), "the history has only {grants} allocations");
    println!(
        "devices: leader {leader} killed: {grants} allocations in {} changes of claims, none twice",
        events.lines().count()
    );

    cluster.host(&["start", &leader])?;
    Ok(users)
}

/// Only the agent's own file then tells what is left to unprepare.
fn delete_users_while_agent_is_down(cluster: &IsolatedCluster) -> Result<()> {
    cluster.host(&["kill", "n1"])?;
    kubectl("delete deployment,replicaset --selector=app=user --ignore-not-found")?;
    wait::until("all claims are deleted", WAIT_MAX, || {
        kubectl("delete pods --selector=app=user --force --ignore-not-found")?;
        expect_none("resourceclaims")
    })?;
    cluster.host(&["start", "n1"])?;

    let grants = wait::until("all claims are unprepared", WAIT_MAX, || {
        let holders = Holders::of_driver_log(&kubectl("logs --selector=app=driver --tail=-1")?)?;
        ensure!(holders.count() == 0, "{} devices are still prepared", holders.count());
        Ok(holders.grants)
    })?;
    ensure!(grants >= DEVICES.len() * (LEADER_KILLS + 1), "the drivers' logs have only {grants} claims");
    println!("devices: agent n1 killed: all {grants} prepared claims were unprepared, each before its device's next");
    Ok(())
}

fn remove_driver() -> Result<()> {
    ensure!(kubectl("get resourceslices --output=name")?.lines().count() == 2, "each node should have a slice");
    kubectl("delete pods --selector=app=driver --wait=false")?;
    wait::until("the removed driver's slices are deleted", WAIT_MAX, || expect_none("resourceslices"))?;
    println!("devices: driver removed: the nodes deleted its slices");
    Ok(())
}

fn expect_none(resource: &str) -> Result<()> {
    let left = kubectl(&format!("get {resource} --output=name"))?;
    ensure!(left.trim().is_empty(), "left: {left}");
    Ok(())
}
