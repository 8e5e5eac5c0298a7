//! `cargo xtask parity node`: the same seeded pods and events for our node agent and for a stock kubelet, and the same
//! queries for our DNS and for CoreDNS. See `docs/testing/parity-node.md`.

#![forbid(unsafe_code)]

mod api;
mod batch;
mod dns;
mod events;
mod generate;
mod known;
mod node;
mod observe;
mod report;
mod snapshot;
mod stock;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Parser;
use xebec_cluster::{Cluster, ClusterSpec, Placement};

use crate::{api::Api, batch::Batch, node::Node, report::Report};

/// Compares the nodes of a running reference cluster, whose second node becomes a stock kubelet
#[derive(Parser)]
struct Flags {
    /// Number of pods; each has the seed after the last one's
    #[arg(long, default_value_t = 20)]
    pods: u64,
    /// Seed of the first pod, and of the Services for DNS
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Pods that run at once on each node
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    batch: u8,
    /// Path of the xebec binary
    #[arg(long)]
    xebec: PathBuf,
    /// Path of the stock kubelet
    #[arg(long)]
    kubelet: PathBuf,
    /// Path of CoreDNS
    #[arg(long)]
    coredns: PathBuf,
    /// Directory for the nodes' logs, and the manifests of pods that differ
    #[arg(long)]
    logs: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let flags = Flags::parse();
    ensure!(rustls::crypto::ring::default_provider().install_default().is_ok(), "failed to set up TLS");
    let cluster = Cluster::new(ClusterSpec {
        name: "xebec".into(),
        dir: "/var/lib/xebec/cluster".into(),
        binary: flags.xebec.clone(),
        placement: Placement::Namespaces { subnet: 0 },
        workers: 2,
        hollow: None,
    });
    let api = Api::connect(&cluster).await?;
    stock::check_release(&api, &flags.kubelet).await?;
    let nodes = [Node::ours(&cluster), Node::stock(&cluster, &flags.kubelet)?];

    let mut report = Report::new(&flags.logs)?;
    let compared = compare(&flags, &api, &cluster, &nodes, &mut report).await;
    for node in &nodes {
        node.save_log(&flags.logs)?;
    }
    compared.and(report.finish())
}

async fn compare(flags: &Flags, api: &Api, cluster: &Cluster, nodes: &[Node; 2], report: &mut Report) -> Result<()> {
    dns::compare(api, cluster, &flags.coredns, flags.seed, report).await?;

    let seeds: Vec<u64> = (flags.seed..flags.seed.saturating_add(flags.pods)).collect();
    for seeds in seeds.chunks(flags.batch.into()) {
        Batch::new(api, nodes, seeds).run(report).await?;
    }
    Ok(())
}
