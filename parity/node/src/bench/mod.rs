//! `cargo xtask bench node`: what our node agent costs, beside a kubelet, kube-proxy in nftables mode and CoreDNS.
//!
//! The first node is ours and the second is stock, each with its own process of the same containerd. They take turns, so that each
//! has the machine's cores for its measurement. See `docs/performance.md`.

mod dns;
mod pods;
mod policy;
mod services;
mod side;
mod table;

use std::{path::PathBuf, time::Duration};

use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::Value;
use xebec_cluster::Cluster;

use self::{side::Side, table::Table};
use crate::{
    api::Api,
    fixture,
    node::Node,
    node_status,
    stock::{self, Purpose},
};

/// Requests that the benchmark has in flight while it creates objects.
const WRITERS: usize = 16;
/// For any one measurement.
const WAIT_MAX: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    Pods,
    Dns,
    Policy,
    Services,
}

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// The measurements to take
    #[arg(long, value_delimiter = ',', default_value = "pods,dns,policy,services")]
    only: Vec<Part>,
    /// Pods on each node
    #[arg(long, default_value_t = 110, value_parser = clap::value_parser!(u8).range(1..=110))]
    pods: u8,
    /// Services, each with two endpoints
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..=50_000))]
    services: u16,
    /// Pods that one NetworkPolicy admits
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(1..=50_000))]
    peers: u16,
    /// Length of each window in which CPU time is measured
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Path of the stock kubelet, with kube-proxy beside it
    #[arg(long)]
    kubelet: PathBuf,
    /// Path of CoreDNS
    #[arg(long)]
    coredns: PathBuf,
}

pub(crate) async fn run(flags: &Flags, api: &Api, cluster: &Cluster) -> Result<()> {
    stock::check_release(api, &flags.kubelet).await?;
    let ours = Node::ours(cluster, 1);
    let stock = Node::stock(cluster, &flags.kubelet, Purpose::Benchmark)?;
    node_status::wait_for_kubelet(api, &stock).await?;
    let sides = [Side::ours(cluster, ours), Side::stock(cluster, stock, &flags.coredns)?];

    let window = Duration::from_secs(flags.seconds);
    let mut table = Table::default();
    for part in &flags.only {
        match part {
            Part::Pods => pods::measure(api, &sides, flags.pods.into(), window, &mut table).await?,
            Part::Dns => dns::measure(&sides, window / 6, &mut table).await?,
            Part::Policy => policy::measure(api, &sides[0], flags.peers, &mut table).await?,
            Part::Services => services::measure(api, &sides, flags.services, &mut table).await?,
        }
    }

    print!("{table}");
    Ok(())
}

async fn apply_all(api: &Api, objects: impl Iterator<Item = Value>) -> Result<()> {
    let writes = futures::stream::iter(objects).map(|object| async move { api.apply(&object).await });
    writes.buffer_unordered(WRITERS).try_collect().await
}

/// Repeats `attempt` after each `pause` until it succeeds.
async fn until(what: &str, pause: Duration, attempt: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    fixture::until_within(what, WAIT_MAX, pause, attempt).await
}
