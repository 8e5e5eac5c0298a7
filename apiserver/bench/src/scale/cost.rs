//! The phase `pods`: what a pod and an idle node cost the masters.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kube::api::ListParams;
use serde_json::json;
use xebec_api::meta;
use xebec_client::cache::LIST_PAGE_OBJECTS;

use super::{
    cluster::{Cluster, STALL_MAX},
    latencies::Timer,
    steady,
    usage::Usage,
    workload::{REPLICAS, Workload},
};
use crate::{
    api::{Api, JSON, MERGE, until},
    load::p99,
    objects::named,
};

/// Time for the work that follows the last ready node or pod. All sides get the same.
const SETTLE: Duration = Duration::from_secs(10);
const EVENTS_QUIET: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Of the workload's namespaces.
const PREFIX: &str = "load";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The masters' usage at the phase's three points.
struct Readings {
    without_pods: Usage,
    with_pods: Usage,
    after_idling: Usage,
}

pub async fn measure(cluster: &Cluster, workload: Workload, nodes: usize, idle: Duration) -> Result<()> {
    cluster.api.create_with_retries(CONFIG_MAPS, named("v1", "ConfigMap", "probe").to_string()).await?;
    let deployments = workload.deployments(nodes);
    let timer = Timer::start(cluster).await?;
    tokio::time::sleep(SETTLE).await;

    cluster.begin("pods")?;
    let without_pods = cluster.usage()?;
    let mut latencies = Vec::new();
    tokio::select! {
        deployed = workload.deploy(cluster, PREFIX, deployments, REPLICAS) => deployed?,
        () = probe(&cluster.api, &mut latencies) => {}
    }
    cluster.record("All pods ready, s", without_pods.at.elapsed().as_secs_f64());
    cluster.record("p99 of single-object requests meanwhile, s", p99(latencies).as_secs_f64());

    let burst = timer.latencies(without_pods.at, workload.services(deployments) * REPLICAS).await?;
    cluster.record("p99 from a pod's creation to ready, s", p99(burst.to_ready).as_secs_f64());
    cluster.record("p99 from ready to the last node, s", p99(burst.to_last_node).as_secs_f64());
    until_events_are_written(&cluster.api).await?;
    tokio::time::sleep(SETTLE).await;

    cluster.begin("idle")?;
    let with_pods = cluster.usage()?;
    tokio::time::sleep(idle).await;

    let readings = Readings { without_pods, with_pods, after_idling: cluster.usage()? };
    let pods = (deployments * REPLICAS) as f64;
    readings.record(cluster, nodes as f64, pods)?;
    readings.print_by_process(pods);

    // After the readings, since listing them costs the masters memory.
    count_events(cluster, pods).await?;
    steady::measure(cluster, &timer).await
}

/// A backlog of Events is part of what the pods cost, and must not fall into the idle window.
async fn until_events_are_written(api: &Api) -> Result<()> {
    let count = async || anyhow::Ok(api.get("/api/v1/events?limit=1").await?["metadata"]["remainingItemCount"].take());
    let has_stopped_growing = async || {
        let before = count().await?;
        tokio::time::sleep(EVENTS_QUIET).await;
        ensure!(count().await? == before, "their number still grows");
        Ok(())
    };
    until("all Events are written", STALL_MAX, has_stopped_growing).await
}

/// A side that drops Events has done less work.
async fn count_events(cluster: &Cluster, pods: f64) -> Result<()> {
    let mut all = 0.0;
    let mut scheduled = 0.0;
    let mut params = ListParams::default().limit(LIST_PAGE_OBJECTS);
    loop {
        let request = kube::core::Request::new("/api/v1/events").list(&params)?;
        let page = cluster.api.get(&request.uri().to_string()).await?;
        for event in meta::list_at(&page, &["items"]).iter().filter(|event| meta::namespace(event).starts_with(PREFIX))
        {
            all += 1.0;
            scheduled += f64::from(event["reason"] == "Scheduled");
        }

        match meta::str_at(&page, &["metadata", "continue"]) {
            "" => break,
            token => params = params.continue_token(token),
        }
    }

    cluster.record("Events stored for each pod", all / pods);
    cluster.record("Scheduled Events that are missing", pods - scheduled);
    Ok(())
}

impl Readings {
    fn record(&self, cluster: &Cluster, nodes: f64, pods: f64) -> Result<()> {
        let cpu = self.with_pods.cpu_since(&self.without_pods)?;
        cluster.record("CPU of all masters for each pod, ms", cpu.as_secs_f64() * 1000.0 / pods);

        let idle_cores = self.after_idling.cores_since(&self.with_pods)?;
        cluster.record("CPU of all masters when idle, % of a core", idle_cores * 100.0);
        cluster.record("Idle CPU for each node, µs a second", idle_cores * 1e6 / nodes);

        let starting = self.with_pods.nodes_cpu - self.without_pods.nodes_cpu;
        let idling = self.after_idling.nodes_cpu - self.with_pods.nodes_cpu;
        let idle_cores = idling.div_duration_f64(self.after_idling.at - self.with_pods.at);
        cluster.record("CPU of the hollow nodes for each pod, ms", starting.as_secs_f64() * 1000.0 / pods);
        cluster.record("Idle CPU of each hollow node, µs a second", idle_cores * 1e6 / nodes);

        let largest = self.after_idling.largest_master_mib;
        let growth = largest - self.without_pods.largest_master_mib;
        cluster.record("Memory of the largest master, MiB", largest);
        cluster.record("Memory of the largest master for each pod, KiB", growth * 1024.0 / pods);

        let total = self.after_idling.total_mib();
        let growth = total - self.without_pods.total_mib();
        cluster.record("Memory of all masters, MiB", total);
        cluster.record("Memory of all masters for each pod, KiB", growth * 1024.0 / pods);
        Ok(())
    }

    fn print_by_process(&self, pods: f64) {
        eprintln!("process                     CPU ms/pod     idle %    PSS MiB    KiB/pod");
        let window = self.after_idling.at - self.with_pods.at;

        let earlier = self.without_pods.processes.iter().zip(&self.with_pods.processes);
        for ((first, second), last) in earlier.zip(&self.after_idling.processes) {
            let cpu = (second.cpu - first.cpu).as_secs_f64() * 1000.0 / pods;
            let idle = (last.cpu - second.cpu).div_duration_f64(window) * 100.0;
            let growth = (last.pss_mib - first.pss_mib) * 1024.0 / pods;
            eprintln!("{:27} {cpu:10.2} {idle:10.2} {:10.0} {growth:10.1}", last.name, last.pss_mib);
        }
    }
}

/// Reads and writes one object in turn, for ever. A failed request counts as [`STALL_MAX`].
async fn probe(api: &Api, latencies: &mut Vec<Duration>) {
    let path = format!("{CONFIG_MAPS}/probe");
    loop {
        let number = latencies.len();
        let sent = Instant::now();
        let result = match number % 2 {
            0 => api.download(&path, JSON).await.map(drop),
            _ => api.patch(&path, MERGE, json!({"data": {"number": number.to_string()}}).to_string()).await,
        };

        latencies.push(result.map_or(STALL_MAX, |()| sent.elapsed()));
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}
