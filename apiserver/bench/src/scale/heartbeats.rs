//! The phase `heartbeats`: Lease renewals saturate the masters, and a Deployment must still become ready.
//!
//! Each client has a node's identity, connection and Lease, and renews without a pause. Their number doubles until the rate
//! stops following it, since a fixed number would saturate only some builds on some machines.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use http::{Method, StatusCode};
use serde_json::Value;
use tokio::task::JoinSet;
use xebec_api::meta;

use super::{
    cluster::{Cluster, PING_TIMEOUT, STALL_MAX},
    faults::FAULT_WINDOW,
    workload::Workload,
};
use crate::{
    api::{Api, JSON, has_status, until},
    credentials::connect,
    objects::lease,
};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const CLIENT_STEPS: [usize; 7] = [500, 1000, 2000, 4000, 8000, 16_000, 32_000];
/// A node's pause after a failed renewal.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const PODS: usize = 100;
/// Time over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(10);
/// Masters with spare capacity serve twice the clients at twice the rate. Saturated ones gain only from larger batches.
const SATURATED_GAIN_MAX: f64 = 1.5;
/// Masters that use less are held back by something other than the work, such as a concurrency limit.
const SATURATED_CORES_MIN: f64 = 0.75;

#[derive(Default)]
struct Counters {
    /// Clients that are connected and have their Lease.
    clients: AtomicUsize,
    renewals: AtomicUsize,
}

struct Renewer {
    api: Api,
    name: String,
}

/// What one [`WINDOW`] showed.
#[derive(Debug)]
struct Load {
    renewals_per_second: f64,
    masters_cores: f64,
    generator_cores: f64,
}

pub async fn saturate(cluster: &Cluster, workload: Workload) -> Result<()> {
    cluster.begin("heartbeats")?;
    let counters = Arc::new(Counters::default());
    let mut running = ramp_up(cluster, &counters).await?;

    let renewals = &counters.renewals;
    renewals.store(0, Ordering::Relaxed);
    let created = Instant::now();
    let deployed = tokio::time::timeout(STALL_MAX, workload.deploy(cluster, "heartbeats", 1, PODS)).await;
    deployed.context("the Deployment did not become ready while heartbeats saturated the masters")??;

    let seconds = created.elapsed().as_secs_f64();
    cluster.record("100 pods ready under those, s", seconds);
    cluster.record("Lease renewals meanwhile, per s", renewals.load(Ordering::Relaxed) as f64 / seconds);

    tokio::time::sleep(FAULT_WINDOW.saturating_sub(created.elapsed())).await;
    running.shutdown().await;
    Ok(())
}

/// Adds clients until the masters are saturated, and returns their tasks.
async fn ramp_up(cluster: &Cluster, counters: &Arc<Counters>) -> Result<JoinSet<()>> {
    let mut running = JoinSet::new();
    let mut previous: Option<Load> = None;

    for clients in CLIENT_STEPS {
        for number in running.len()..clients {
            running.spawn(Renewer::connect(cluster, number).await?.run(Arc::clone(counters)));
        }
        let have_started = async || {
            let started = counters.clients.load(Ordering::Relaxed);
            ensure!(started == clients, "only {started} of {clients} have one");
            anyhow::Ok(())
        };
        until("all clients have a Lease", STALL_MAX, have_started).await?;

        let load = Load::measure(cluster, &counters.renewals).await?;
        cluster.progress(&format!("{clients} clients: {load:.2?}"));
        if let Some(half) = &previous
            && load.is_saturated(half)
        {
            cluster.record("Clients whose Lease renewals saturate the masters", clients as f64);
            cluster.record("Lease renewals of half of those, per s", half.renewals_per_second);
            cluster.record("Lease renewals of those, per s", load.renewals_per_second);
            cluster.record("CPU of all masters under those, % of a core", load.masters_cores * 100.0);
            return Ok(running);
        }
        previous = Some(load);
    }
    bail!("the renewals of {} clients did not saturate the masters", running.len())
}

impl Load {
    /// Whether the masters limit the rate. `half` is the load of half as many clients.
    fn is_saturated(&self, half: &Self) -> bool {
        self.renewals_per_second > 0.0
            && self.renewals_per_second < half.renewals_per_second * SATURATED_GAIN_MAX
            && self.masters_cores >= SATURATED_CORES_MIN
            && self.masters_cores > self.generator_cores
    }

    async fn measure(cluster: &Cluster, renewals: &AtomicUsize) -> Result<Self> {
        let own_cpu = || xebec_machine::usage::cpu_time(std::process::id().cast_signed());
        let masters_before = cluster.usage()?;
        let own_before = own_cpu()?;
        renewals.store(0, Ordering::Relaxed);

        tokio::time::sleep(WINDOW).await;

        Ok(Self {
            renewals_per_second: renewals.load(Ordering::Relaxed) as f64 / WINDOW.as_secs_f64(),
            generator_cores: (own_cpu()? - own_before).div_duration_f64(WINDOW),
            masters_cores: cluster.usage()?.cores_since(&masters_before)?,
        })
    }
}

impl Renewer {
    async fn connect(cluster: &Cluster, number: usize) -> Result<Self> {
        let name = format!("renewer-{number}");
        let server = &cluster.servers[number % cluster.servers.len()];
        let kubeconfig = cluster.credentials.kubeconfig(server, &format!("system:node:{name}"), "system:nodes")?;
        let api = Api(connect(&kubeconfig, &[]).await?.with_ping_timeout(PING_TIMEOUT).client()?);
        Ok(Self { api, name })
    }

    async fn run(self, counters: Arc<Counters>) {
        while let Err(error) = self.api.create(LEASES, lease(&self.name, "")).await {
            if has_status(&error, StatusCode::CONFLICT) {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        counters.clients.fetch_add(1, Ordering::Relaxed);

        // Saturated masters may reject a request. As a node does, the client then reads its Lease again.
        while self.renew_until_failure(&counters.renewals).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn renew_until_failure(&self, renewals: &AtomicUsize) -> Result<()> {
        let path = format!("{LEASES}/{}", self.name);
        let mut current: Value = self.api.get(&path).await?;
        loop {
            let body = lease(&self.name, meta::resource_version(&current));
            current = serde_json::from_slice(&self.api.write(Method::PUT, &path, JSON, body).await?)?;
            renewals.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masters_are_saturated_if_they_are_what_limits_the_rate() {
        let load =
            |renewals_per_second, masters_cores| Load { renewals_per_second, masters_cores, generator_cores: 0.4 };
        let half = load(2000.0, 1.5);

        assert!(load(2200.0, 1.5).is_saturated(&half));
        assert!(!load(3900.0, 1.5).is_saturated(&half));
        assert!(!load(2200.0, 0.3).is_saturated(&half));
        assert!(!load(0.0, 1.5).is_saturated(&half));
    }
}
