//! `cargo xtask addons`: other projects' programs do their jobs while the agents are upgraded and the leading master is killed.
//!
//! Traefik serves the guestbook, Patroni runs PostgreSQL on a CSI driver's volumes, and Prometheus scrapes the cluster. No request
//! to them may fail, and no container may restart. Afterwards each must follow a change, which shows that its watches and its
//! registration have survived too.

mod images;
mod patroni;
mod prometheus;

use std::{fs, sync::Arc};

use anyhow::{Result, ensure};

use super::{
    ingress::{self, Setup},
    poll::Polls,
    testbed::{Flags, Testbed},
};
use crate::{build, conformance::csi_driver::Volumes, lifecycle::hosts::Host};

const SETUP: Setup = Setup {
    args: Some(prometheus::OPEN_METRICS_PORTS),
    // A byte at its end gives a node's program another hash than the masters'.
    before_join: "cd /usr/local/bin; cp xebec xebec.other; echo >>xebec.other; mv xebec.other xebec",
    join_flags: "--allow-upgrades",
};

pub fn run(flags: &Flags) -> Result<()> {
    let volumes = Volumes::below(&std::path::absolute(build::cache_dir().join("scenarios"))?);
    let result = Testbed::run("addons", flags, &images::ensure()?, |testbed| scenario(testbed, &volumes));
    result.and(volumes.remove())
}

fn scenario(testbed: &mut Testbed, volumes: &Volumes) -> Result<()> {
    let client = testbed.boot("client", 2)?;
    let masters = ingress::install(testbed, &client, &SETUP)?;
    apply(&client, &volumes.prepare()?)?;
    ingress::deploy(testbed, &client)?;
    patroni::deploy(testbed, &client)?;
    prometheus::deploy(testbed, &client)?;

    let before = containers(&client)?;
    let requests = ingress::visit(&["ingress", "gateway"]) + patroni::INSERT;
    let polls = Polls::during(&client, &requests, || disturb(testbed, &client, masters))?;
    let count = polls.require_no_failure()?;

    let after = containers(&client)?;
    ensure!(before.lines().all(|line| after.contains(line)), "containers were restarted:\n{before}\n\n{after}");
    testbed.report(&format!("all {count} rounds of visits and inserts succeeded, and no container restarted"));

    prometheus::require_no_gap(testbed, &client)?;
    patroni::move_primary(testbed, &client)?;
    volumes.require_no_violation()
}

fn disturb(testbed: &mut Testbed, client: &Host, mut masters: Vec<Arc<Host>>) -> Result<()> {
    testbed.report(&format!("the agents are upgraded:\n{}", masters[0].script("xebec upgrade --nodes")?));

    let leader = ingress::take_leader(testbed, client, &mut masters)?;
    testbed.kill(leader)?;
    ingress::change_routes(testbed, client)?;
    prometheus::require_targets(client, masters.len())?;
    patroni::require_same_primary(testbed, client)
}

fn containers(client: &Host) -> Result<String> {
    Ok(client.containers_on("n1")? + "\n" + &client.containers_on("n2")?)
}

fn apply(client: &Host, manifest: &str) -> Result<()> {
    fs::write(client.dir.join("lib/manifest.yaml"), manifest)?;
    client.script("kubectl apply -f manifest.yaml").map(drop)
}
