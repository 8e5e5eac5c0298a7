//! The cluster for machines without root or containers.

use std::env;

use anyhow::{Context as _, Result, ensure};
use xebec_api::Release;
use xebec_cluster::{Cluster, ClusterSpec, Placement, enable_local_volumes, require_version, set_initial_version};
use xebec_machine::process::wait_for;

use crate::reference_cluster::setting::LIMIT;

/// Ports away from those of `cargo xtask up --hollow`, which may be running.
const BASE_PORT: u16 = 17440;
const NODES: u8 = 3;

pub fn a_deployment_becomes_available() -> Result<()> {
    let binary = env::var_os("XEBEC_BINARY").context("XEBEC_BINARY is not set: run `cargo xtask test`")?;
    let dir = tempfile::tempdir()?;
    let cluster = Cluster::new(ClusterSpec {
        name: "xbhollow".into(),
        dir: dir.path().join("cluster"),
        binary: binary.into(),
        placement: Placement::Loopback { base_port: BASE_PORT },
        workers: 1,
        hollow: Some(NODES),
    });
    let outcome = run(&cluster);
    xebec_cluster::down(&cluster)?;
    outcome
}

fn run(cluster: &Cluster) -> Result<()> {
    set_initial_version(&cluster.spec, Release::OLDEST)?;
    enable_local_volumes(&cluster.spec)?;
    xebec_cluster::up(cluster)?;
    require_version(cluster, Release::OLDEST)?;
    ensure!(require_version(cluster, Release::NEWEST).is_err(), "another version than the cluster's was accepted");

    let kubectl = cluster.kubectl();
    kubectl.run(&["create", "deployment", "pretend", "--image=nowhere/nothing:1", "--replicas=9"])?;
    wait_for(LIMIT, "nine pods on hollow nodes", || {
        let deployment = kubectl.get(&["deployment", "pretend"])?;
        Ok((deployment["status"]["availableReplicas"] == 9).then_some(()))
    })?;
    let pods = kubectl.get(&["pods", "-l", "app=pretend"])?;
    let pods = pods["items"].as_array().context("no items")?;
    let nodes: std::collections::BTreeSet<_> = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    ensure!(nodes.len() == usize::from(NODES), "pods are spread over every hollow node: {nodes:?}");
    guestbook_gets_its_volume(cluster)
}

fn guestbook_gets_its_volume(cluster: &Cluster) -> Result<()> {
    let kubectl = cluster.kubectl();
    let guestbook = format!("{}/../examples/guestbook", env::var("CARGO_MANIFEST_DIR")?);
    kubectl.run(&["apply", "-f", &guestbook])?;
    kubectl.run(&["rollout", "status", "deployment/backend", "--timeout=120s"])?;

    kubectl.run(&["delete", "-f", &guestbook, "--wait=false"])?;
    wait_for(LIMIT, "the volume to go, once its node has confirmed", || {
        Ok((!kubectl.run(&["get", "persistentvolumes,nodes", "-o", "json"])?.contains("local.xebec.io")).then_some(()))
    })
}
