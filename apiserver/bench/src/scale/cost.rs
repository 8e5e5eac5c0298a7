//! The phase `pods`: what a pod and an idle node cost the masters.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::json;

use super::{
    cluster::{Cluster, STALL_MAX},
    usage::Usage,
    workload::{REPLICAS, Workload},
};
use crate::{
    api::{Api, JSON, MERGE},
    load::p99,
    objects::named,
};

/// Time for the work that follows the last ready node or pod, such as Events and EndpointSlices. All sides get the same.
const SETTLE: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The masters' usage at the phase's three points.
struct Readings {
    without_pods: Usage,
    with_pods: Usage,
    after_idling: Usage,
}

pub async fn measure(cluster: &Cluster, workload: Workload, nodes: usize, idle: Duration) -> Result<()> {
    cluster.api.create_with_retries(CONFIG_MAPS, named("v1", "ConfigMap", "probe").to_string()).await?;
    tokio::time::sleep(SETTLE).await;

    cluster.begin("pods")?;
    let without_pods = cluster.usage()?;
    let mut latencies = Vec::new();
    tokio::select! {
        deployed = workload.deploy(cluster, "load", nodes, REPLICAS) => deployed?,
        () = probe(&cluster.api, &mut latencies) => {}
    }
    cluster.record("All pods ready, s", without_pods.at.elapsed().as_secs_f64());
    cluster.record("p99 of single-object requests meanwhile, s", p99(latencies).as_secs_f64());
    tokio::time::sleep(SETTLE).await;

    cluster.begin("idle")?;
    let with_pods = cluster.usage()?;
    tokio::time::sleep(idle).await;

    let readings = Readings { without_pods, with_pods, after_idling: cluster.usage()? };
    let pods = (nodes * REPLICAS) as f64;
    readings.record(cluster, nodes as f64, pods)?;
    readings.print_by_process(pods);
    Ok(())
}

impl Readings {
    fn record(&self, cluster: &Cluster, nodes: f64, pods: f64) -> Result<()> {
        let cpu = self.with_pods.cpu_since(&self.without_pods)?;
        cluster.record("CPU of all masters for each pod, ms", cpu.as_secs_f64() * 1000.0 / pods);

        let idle_cores = self.after_idling.cores_since(&self.with_pods)?;
        cluster.record("CPU of all masters when idle, % of a core", idle_cores * 100.0);
        cluster.record("Idle CPU for each node, µs a second", idle_cores * 1e6 / nodes);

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
