//! The phase `heartbeats`: Lease renewals saturate the masters, and a Deployment must still become ready.
//!
//! Each client has a node's identity, connection and Lease, and renews without a pause. A fixed rate would saturate only
//! some builds on some machines.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::Value;
use tokio::task::JoinSet;
use xebec_api::meta;

use super::{
    cluster::{Cluster, PING_TIMEOUT, STALL_MAX},
    faults::{FAULT_WINDOW, RETRY_PAUSE},
    workload::Workload,
};
use crate::{
    api::{Api, JSON},
    credentials::connect,
    objects::lease,
};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const CLIENTS: usize = 1000;
const PODS: usize = 100;
/// Time over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(15);
/// Masters with spare capacity serve twice the clients at twice the rate. Saturated ones gain only from larger batches.
const SATURATED_GAIN_MAX: f64 = 1.5;

struct Renewer {
    api: Api,
    name: String,
}

/// What one [`WINDOW`] showed.
struct Load {
    renewals_per_second: f64,
    masters_cores: f64,
    generator_cores: f64,
}

pub async fn saturate(cluster: &Cluster, workload: Workload) -> Result<()> {
    let mut renewers = Vec::new();
    for number in 0..CLIENTS {
        renewers.push(Renewer::connect(cluster, number).await?);
    }

    cluster.begin("heartbeats")?;
    let started = Instant::now();
    let renewals = Arc::new(AtomicUsize::new(0));
    let mut running = JoinSet::new();
    for renewer in renewers.split_off(CLIENTS / 2) {
        running.spawn(renewer.run(Arc::clone(&renewals)));
    }
    let half = Load::measure(cluster, &renewals).await?;
    cluster.record("Lease renewals of 500 clients, per s", half.renewals_per_second);

    for renewer in renewers {
        running.spawn(renewer.run(Arc::clone(&renewals)));
    }
    let full = Load::measure(cluster, &renewals).await?;
    cluster.record("Lease renewals of 1,000 clients, per s", full.renewals_per_second);
    cluster.record("CPU of all masters under those, % of a core", full.masters_cores * 100.0);
    check_saturation(&half, &full)?;

    renewals.store(0, Ordering::Relaxed);
    let created = Instant::now();
    let deployed = tokio::time::timeout(STALL_MAX, workload.deploy(cluster, "heartbeats", 1, PODS)).await;
    deployed.context("the Deployment did not become ready while heartbeats saturated the masters")??;

    let seconds = created.elapsed().as_secs_f64();
    cluster.record("100 pods ready under those, s", seconds);
    cluster.record("Lease renewals meanwhile, per s", renewals.load(Ordering::Relaxed) as f64 / seconds);

    tokio::time::sleep(FAULT_WINDOW.saturating_sub(started.elapsed())).await;
    running.shutdown().await;
    Ok(())
}

fn check_saturation(half: &Load, full: &Load) -> Result<()> {
    ensure!(full.renewals_per_second > 0.0, "no Lease was renewed");

    let gain = full.renewals_per_second / half.renewals_per_second;
    ensure!(gain < SATURATED_GAIN_MAX, "the masters are not saturated: twice the clients got {gain:.2} times the rate");
    ensure!(full.generator_cores < full.masters_cores, "the load generator used more CPU time than the masters");
    Ok(())
}

impl Load {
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

        api.create_with_retries(LEASES, lease(&name, "")).await?;
        Ok(Self { api, name })
    }

    async fn run(self, renewals: Arc<AtomicUsize>) {
        // Saturated masters may reject a request. As a node does, the client then reads its Lease again.
        while self.renew_until_failure(&renewals).await.is_err() {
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

        assert!(check_saturation(&half, &load(2200.0, 1.5)).is_ok());
        assert!(check_saturation(&half, &load(3900.0, 1.5)).is_err());
        assert!(check_saturation(&half, &load(2200.0, 0.3)).is_err());
        assert!(check_saturation(&half, &load(0.0, 1.5)).is_err());
    }
}
