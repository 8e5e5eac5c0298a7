//! The phases `overload` and `failover`.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use anyhow::Result;

use super::{
    cluster::{Cluster, RBAC, STALL_MAX},
    workload::{REPLICAS, Workload},
};
use crate::{
    api::{Api, until},
    credentials::connect,
    load::{Length, drive, p99},
    objects::{cluster_role_binding, large_deployment},
};

/// Longer than the masters' grace period for nodes, so that a node without heartbeats would be called lost.
pub const FAULT_WINDOW: Duration = Duration::from_secs(60);
/// Pause of a client whose request has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Requests in flight during the overload.
const OVERLOAD_CLIENTS: usize = 1500;
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// An ordinary user's clients write as fast as the masters let them.
pub async fn overload(cluster: &Cluster) -> Result<()> {
    let apis = connect_as_user(cluster).await?;
    cluster.begin("overload")?;

    // A dry run costs the API server what a write does, and leaves the cluster at its size.
    let path = format!("{DEPLOYMENTS}?dryRun=All");
    let deployment = large_deployment("overload");
    let failed = Cell::new(0_usize);
    let write = async |client: usize, _: usize| {
        if apis[client % apis.len()].create(&path, deployment.clone()).await.is_err() {
            failed.set(failed.get() + 1);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        anyhow::Ok(())
    };
    let latencies = drive(OVERLOAD_CLIENTS, Length::Time(FAULT_WINDOW), write).await?;

    cluster.record("Requests served under overload", (latencies.len() - failed.get()) as f64);
    cluster.record("Requests rejected under overload", failed.get() as f64);
    cluster.record("p99 under overload, s", p99(latencies).as_secs_f64());
    Ok(())
}

/// A connection to each master, of a user who is not exempt from flow control.
async fn connect_as_user(cluster: &Cluster) -> Result<Vec<Api>> {
    let binding = cluster_role_binding("cluster-admin", "load");
    cluster.api.create_with_retries(&format!("{RBAC}/clusterrolebindings"), binding).await?;
    let kubeconfig = cluster.credentials.kubeconfig(&cluster.servers[0], "user", "load")?;

    let mut apis = Vec::new();
    for server in cluster.servers.chunks(1) {
        let api = Api(connect(&kubeconfig, server).await?.client()?);
        until("the user is authorized", STALL_MAX, async || api.get(DEPLOYMENTS).await).await?;
        apis.push(api);
    }
    Ok(apis)
}

pub async fn fail_over(cluster: &mut Cluster, workload: Workload, nodes: usize) -> Result<()> {
    cluster.begin("failover")?;
    let leader = cluster.depose_leader().await?;
    cluster.masters[leader].kill();
    let killed = Instant::now();

    workload.deploy(cluster, "failover", workload.deployments(nodes).div_ceil(10), REPLICAS).await?;
    cluster.record("`kill -9` of the leading master to a tenth more pods ready, s", killed.elapsed().as_secs_f64());

    tokio::time::sleep(FAULT_WINDOW.saturating_sub(killed.elapsed())).await;
    cluster.until_pods_are_ready().await
}
