//! A whole cluster at scale: nodes join, pods start, clients overload the masters, and the leading master is killed.

mod cluster;
mod observer;

use std::{
    cell::Cell,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use serde_json::json;

use crate::{
    api::{Api, JSON, MERGE, until},
    credentials::connect,
    load::{Length, drive, p99},
    objects::{named, small_deployment},
    processes::{Process, cpu_time, settle},
};
use cluster::{Cluster, MASTERS};
use observer::Observer;

/// Replicas of each Deployment; there is one for each node.
const REPLICAS: usize = 30;
const DEPLOYMENTS_PER_NAMESPACE: usize = 100;
/// Longer than the masters' grace period for nodes, so that a node without heartbeats would be called lost.
const FAULT_WINDOW: Duration = Duration::from_secs(60);
const IDLE_WINDOW: Duration = Duration::from_secs(10);
/// Time without one more ready node or pod after which a run fails.
const STALL_MAX: Duration = Duration::from_secs(180);
/// Requests in flight during the overload.
const OVERLOAD_CLIENTS: usize = 1500;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The scheduler's and the controllers'.
const LEADERSHIPS: usize = 2;

#[derive(Args)]
pub struct Flags {
    /// Hollow nodes; each gets 30 pods
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(10..=30_000))]
    nodes: u16,
    /// Leave out the overload and the kill
    #[arg(long)]
    no_faults: bool,
}

struct Run<'a> {
    cluster: Cluster<'a>,
    observer: Observer,
    /// Elections that the run has caused so far.
    expected_terms: usize,
}

pub async fn run(xebec: &Path, dir: &Path, flags: &Flags) -> Result<()> {
    let cluster = Cluster::start(xebec, dir).await?;
    let mut run = Run { observer: Observer::start(&cluster.api.0), cluster, expected_terms: LEADERSHIPS };
    let nodes = usize::from(flags.nodes);
    println!("\n| Measurement | {nodes} nodes, {} pods |\n|---|---|", nodes * REPLICAS);
    run.join(nodes).await?;
    run.start_pods(nodes).await?;
    if !flags.no_faults {
        run.overload().await?;
        run.fail_over(nodes).await?;
    }
    let (nodes_lost, leaderships_lost) = run.losses()?;
    println!("| Nodes called lost; leaderships lost | {nodes_lost}; {leaderships_lost} |");
    ensure!(nodes_lost + leaderships_lost == 0, "the cluster lost nodes or leaderships");
    Ok(())
}

impl Run<'_> {
    fn losses(&self) -> Result<(usize, usize)> {
        Ok((self.observer.lost_nodes(), self.cluster.terms()?.saturating_sub(self.expected_terms)))
    }

    /// Waits until `count` reaches `wanted`.
    async fn until_ready(&self, what: &str, count: fn(&Observer) -> usize, wanted: usize) -> Result<()> {
        let (mut highest, mut advanced, mut reported) = (0, Instant::now(), Instant::now());
        loop {
            let ready = count(&self.observer);
            if ready >= wanted {
                return Ok(());
            } else if ready > highest {
                (highest, advanced) = (ready, Instant::now());
            }
            ensure!(advanced.elapsed() < STALL_MAX, "only {ready} of {wanted} {what} became ready");
            if reported.elapsed() >= IDLE_WINDOW {
                let (nodes, leaderships) = self.losses()?;
                eprintln!("{ready} of {wanted} {what} are ready; lost: {nodes} nodes, {leaderships} leaderships");
                reported = Instant::now();
            }
            tokio::time::sleep(PROBE_INTERVAL * 2).await;
        }
    }

    fn largest_master_mib(&self) -> Result<f64> {
        self.cluster.masters.iter().map(Process::resident_mib).try_fold(0.0, |largest, mib| Ok(mib?.max(largest)))
    }

    async fn join(&mut self, nodes: usize) -> Result<()> {
        let started = Instant::now();
        self.cluster.add_nodes(nodes)?;
        self.until_ready("nodes", Observer::ready_nodes, nodes).await?;
        println!("| All nodes ready, s | {:.0} |", started.elapsed().as_secs_f64());
        settle(&self.cluster.masters, IDLE_WINDOW).await
    }

    /// Creates the Deployments with these numbers, all at once.
    async fn deploy(&self, first: usize, count: usize) -> Result<()> {
        let api = &self.cluster.api;
        let namespace = |number: usize| format!("load-{first}-{}", number / DEPLOYMENTS_PER_NAMESPACE);
        // A request that a killed master took along is repeated.
        let create = async |path: &str, body: String| {
            let attempt = async || match api.create(path, body.clone()).await {
                Err(error) if error.to_string().contains("AlreadyExists") => Ok(()),
                result => result,
            };
            until("an object is created", STALL_MAX, attempt).await
        };
        for number in (0..count).step_by(DEPLOYMENTS_PER_NAMESPACE) {
            create("/api/v1/namespaces", named("v1", "Namespace", &namespace(number)).to_string()).await?;
        }
        let deploy = async |_, number| {
            let path = format!("/apis/apps/v1/namespaces/{}/deployments", namespace(number));
            create(&path, small_deployment(&format!("d{}", first + number), REPLICAS)).await
        };
        drive(8, Length::Requests(count), deploy).await?;
        self.until_ready("pods", Observer::ready_pods, (first + count) * REPLICAS).await
    }

    async fn start_pods(&self, nodes: usize) -> Result<()> {
        let (masters, pods) = (&self.cluster.masters, (nodes * REPLICAS) as f64);
        self.cluster.api.create(CONFIG_MAPS, named("v1", "ConfigMap", "probe").to_string()).await?;
        let (memory_before, cpu_before, started) = (self.largest_master_mib()?, cpu_time(masters)?, Instant::now());
        let mut latencies = Vec::new();
        tokio::select! {
            deployed = self.deploy(0, nodes) => deployed?,
            () = probe(&self.cluster.api, &mut latencies) => {}
        }
        println!("| All pods ready, s | {:.0} |", started.elapsed().as_secs_f64());
        println!("| p99 of single-object requests meanwhile, s | {:.2} |", p99(latencies).as_secs_f64());
        settle(masters, IDLE_WINDOW).await?;
        let (cpu, idle_since) = (cpu_time(masters)?, Instant::now());
        println!("| CPU of all masters for each pod, ms | {:.1} |", (cpu - cpu_before).as_secs_f64() * 1000.0 / pods);
        tokio::time::sleep(IDLE_WINDOW).await;
        let idle = (cpu_time(masters)? - cpu).div_duration_f64(idle_since.elapsed());
        println!("| CPU of all masters when idle, % of a core | {:.0} |", idle * 100.0);
        let memory = self.largest_master_mib()?;
        println!("| Memory of the largest master, MiB | {memory:.0} |");
        println!("| Of that for each pod, KiB | {:.0} |", (memory - memory_before) * 1024.0 / pods);
        Ok(())
    }

    /// An ordinary user's clients write as fast as the masters let them.
    async fn overload(&self) -> Result<()> {
        let Cluster { api, credentials, servers, .. } = &self.cluster;
        let mut binding = named("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", "load");
        binding["subjects"] = json!([{"kind": "Group", "name": "load"}]);
        binding["roleRef"] = json!({"kind": "ClusterRole", "name": "cluster-admin"});
        api.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding.to_string()).await?;
        let (kubeconfig, mut apis) = (credentials.kubeconfig(&servers[0], "user", "load")?, Vec::new());
        for server in servers.chunks(1) {
            let api = Api(connect(&kubeconfig, server).await?.client()?);
            until("the user is authorized", STALL_MAX, async || api.get(CONFIG_MAPS).await).await?;
            apis.push(api);
        }
        let (deployment, failed) = (crate::objects::large_deployment("overload"), Cell::new(0));
        let write = async |client: usize, _| {
            // A dry run costs the API server what a write does, and leaves the cluster at its size.
            let path = "/apis/apps/v1/namespaces/default/deployments?dryRun=All";
            if apis[client % MASTERS].create(path, deployment.clone()).await.is_err() {
                failed.set(failed.get() + 1);
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
            Ok(())
        };
        let latencies = drive(OVERLOAD_CLIENTS, Length::Time(FAULT_WINDOW), write).await?;
        let (failed, served) = (failed.get(), latencies.len() - failed.get());
        let p99 = p99(latencies).as_secs_f64();
        println!(
            "| A minute of {OVERLOAD_CLIENTS} more clients: requests served; rejected; p99, s | {served}; {failed}; {p99:.1} |"
        );
        Ok(())
    }

    async fn fail_over(&mut self, nodes: usize) -> Result<()> {
        self.expected_terms += self.cluster.kill_leader().await?;
        let killed = Instant::now();
        self.deploy(nodes, nodes / 10).await?;
        println!(
            "| `kill -9` of the leading master to a tenth more pods ready, s | {:.0} |",
            killed.elapsed().as_secs_f64()
        );
        tokio::time::sleep(FAULT_WINDOW.saturating_sub(killed.elapsed())).await;
        self.until_ready("pods", Observer::ready_pods, (nodes + nodes / 10) * REPLICAS).await
    }
}

/// Reads and writes one object in turn, for ever. A failed request counts as [`STALL_MAX`].
async fn probe(api: &Api, latencies: &mut Vec<Duration>) {
    let path = format!("{CONFIG_MAPS}/probe");
    loop {
        let (number, sent) = (latencies.len(), Instant::now());
        let result = match number % 2 {
            0 => api.download(&path, JSON).await.map(drop),
            _ => api.patch(&path, MERGE, json!({"data": {"number": number.to_string()}}).to_string()).await,
        };
        latencies.push(result.map_or(STALL_MAX, |()| sent.elapsed()));
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}
