//! `cargo xtask agent-upgrade`: the agents restart one by one, and no container restarts, no write fails and no flow breaks.

mod clients;
mod webhook;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use xebec_cluster::{Cluster, ClusterSpec, restart_agent};

use self::clients::Clients;
use crate::{
    api::{self, Api, items, text},
    fixture,
    node::Node,
    sockets::Site,
};

/// The stems of the pods behind the Services, and of those with clients.
const SERVERS: &str = "server";
const CLIENTS: &str = "client";
const PROBE_PERIOD_SECONDS: u64 = 10;
/// Time after each restart, in which every probe runs twice.
const OBSERVED: Duration = Duration::from_secs(2 * PROBE_PERIOD_SECONDS + 5);
/// An agent of release 0.3 drops the queries that it has when it stops. This leaves a resolver its one retry.
const PREVIOUS_DNS_GAP_MAX: Duration = Duration::from_secs(6);
/// Pods that start at once.
const BATCH: usize = 10;

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Number of probed pods
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(1..=200))]
    pods: u8,
    /// The xebec that the agents run at first [default: the same as afterwards]
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Seconds between an agent's exit and its start
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    downtime: u64,
}

pub(crate) async fn run(flags: &Flags, api: &Api, cluster: &Cluster) -> Result<()> {
    let nodes = [1, 2].map(|number| Node::ours(cluster, number));
    if let Some(binary) = &flags.previous {
        let previous = Cluster::new(ClusterSpec { binary: binary.canonicalize()?, ..cluster.spec.clone() });
        for node in &nodes {
            restart_agent(&previous, &node.host, Duration::ZERO)?;
            // The node has joined with this build, and a node of release 0.3 lacks this file.
            let checkpoint = node.host.dir.join("data/network/announced.json");
            if checkpoint.exists() {
                std::fs::remove_file(checkpoint)?;
            }
        }
    }

    let servers = start_sites(api, &nodes, SERVERS).await?;
    servers.iter().try_for_each(Site::serve)?;
    let reviews = webhook::start(api, &cluster.spec.dir, &servers).await?;
    start_probed_pods(api, &nodes, flags.pods).await?;
    let dns_gap_max = if flags.previous.is_some() { PREVIOUS_DNS_GAP_MAX } else { Duration::ZERO };
    let clients = Clients::start(api, &nodes, start_sites(api, &nodes, CLIENTS).await?, dns_gap_max).await?;
    let before = containers(api).await?;

    let upgraded = cluster.clone();
    let downtime = Duration::from_secs(flags.downtime);
    let restarts = tokio::task::spawn_blocking(move || restart_all(&upgraded, downtime));
    let writes = write_during(api, &restarts, &reviews).await;
    restarts.await??;

    let mut results = clients.stop();
    results.push(("writes".into(), writes));
    results.push(("pods".into(), check_pods(api, &nodes, &before, flags.pods).await));
    for (name, result) in &results {
        println!("{name}: {}", result.as_ref().map_or_else(|error| format!("FAILED {error:#}"), String::clone));
    }
    ensure!(results.iter().all(|(_, result)| result.is_ok()), "the restarts were noticed");
    Ok(())
}

fn restart_all(cluster: &Cluster, downtime: Duration) -> Result<()> {
    for host in [1, 2].map(|number| cluster.spec.worker(number)) {
        let began = std::time::Instant::now();
        restart_agent(cluster, &host, downtime)?;
        eprintln!("restarted the agent of {} in {:.1?}", host.name, began.elapsed());

        std::thread::sleep(OBSERVED);
        cluster.component(&host).ensure_running()?;
    }
    Ok(())
}

async fn start_sites(api: &Api, nodes: &[Node; 2], stem: &str) -> Result<Vec<Site>> {
    let mut sites = Vec::new();
    for node in nodes {
        api.apply(&fixture::pod(node, stem, "")).await?;
        sites.push(Site::of_pod(api, node, stem).await?);
    }
    Ok(sites)
}

/// One failure of a probe kills its container, or makes it unready. Every fifth liveness probe is a command.
async fn start_probed_pods(api: &Api, nodes: &[Node; 2], count: u8) -> Result<()> {
    let probe = |kind: &str, handler: Value| json!({kind: handler, "periodSeconds": PROBE_PERIOD_SECONDS, "timeoutSeconds": 5, "failureThreshold": 1});
    let http = probe("httpGet", json!({"port": 80, "path": "/passwd"}));
    let exec = probe("exec", json!({"command": ["true"]}));

    let placed: Vec<_> = (0..count).zip(nodes.iter().cycle()).collect();
    for batch in placed.chunks(BATCH) {
        for (index, node) in batch {
            let mut pod = fixture::pod(node, &format!("probed-{index}"), "httpd -h /etc");
            let container = &mut pod["spec"]["containers"][0];
            container["readinessProbe"] = http.clone();
            container["livenessProbe"] = if index % 5 == 0 { exec.clone() } else { http.clone() };
            api.apply(&pod).await?;
        }
        for (index, node) in batch {
            fixture::ready(api, node, &format!("probed-{index}")).await?;
        }
    }
    eprintln!("{count} probed pods are ready");
    Ok(())
}

/// Each pod's container, and since when the pod has been ready.
async fn containers(api: &Api) -> Result<BTreeMap<String, Value>> {
    let mut containers = BTreeMap::new();
    for pod in items(&api.get(&api::path("pods")).await?["items"]) {
        let status = &pod["status"];
        let ready = items(&status["conditions"]).iter().find(|condition| condition["type"] == "Ready");
        containers.insert(
            text(&pod["metadata"]["name"]).to_owned(),
            json!([status["containerStatuses"][0]["containerID"], ready]),
        );
    }
    Ok(containers)
}

async fn check_pods(api: &Api, nodes: &[Node; 2], before: &BTreeMap<String, Value>, count: u8) -> Result<String> {
    let after = containers(api).await?;
    for (name, was) in before {
        let is = after.get(name).unwrap_or(&Value::Null);
        ensure!(is == was, "{name} was {was}, and is {is}");
    }

    // An agent that probes nothing would restart nothing either.
    let mut probed = 0;
    for node in nodes {
        let metrics = api.of_kubelet(&node.host.name, "metrics/probes").await?;
        probed += metrics.lines().filter(|line| line.contains("Liveness") && line.contains("successful")).count();
    }
    ensure!(probed == usize::from(count), "the new agents have probed {probed} of {count} pods");
    Ok(format!("{probed} probed again, none restarted or became unready"))
}

async fn write_during<T>(api: &Api, work: &JoinHandle<T>, reviews: &AtomicUsize) -> Result<String> {
    let object = json!({"metadata": {"generateName": "write-"}});
    let mut count = 0;
    while !work.is_finished() {
        api.create(&api::path("configmaps"), &object).await.with_context(|| format!("after {count} writes"))?;
        count += 1;
    }

    ensure!(reviews.load(Ordering::Relaxed) >= count, "the webhook has not seen every write");
    Ok(format!("{count} through the webhook"))
}
