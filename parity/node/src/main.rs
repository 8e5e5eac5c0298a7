//! `cargo xtask parity node`: the same seeded pods and events for our node agent and for a stock kubelet, and the same
//! queries for our DNS and for CoreDNS, and the same flows for our proxy and for kube-proxy. See `docs/testing/parity-node.md`.
//! `cargo xtask agent-upgrade` and `cargo xtask bench node` use the same pods and clients.

#![forbid(unsafe_code)]

mod api;
mod batch;
mod bench;
mod dns;
mod events;
mod fixture;
mod flows;
mod generate;
mod known;
mod node;
mod node_status;
mod observe;
mod plugins;
mod port;
mod report;
mod snapshot;
mod sockets;
mod stock;
mod upgrade;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Parser;
use xebec_cluster::{Cluster, ClusterSpec, Placement};

use crate::{api::Api, batch::Batch, node::Node, report::Report, stock::Purpose};

/// Tests the nodes of a running reference cluster
#[derive(Parser)]
struct CommandLine {
    /// Path of the xebec binary
    #[arg(long)]
    xebec: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Compare the first node with the second, which gets a stock kubelet and kube-proxy
    Compare(Flags),
    /// Restart the agents one by one under load
    Upgrade(upgrade::Flags),
    /// Measure the first node beside the second, which gets a stock kubelet, kube-proxy and CoreDNS
    Bench(bench::Flags),
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    Dns,
    Status,
    Port,
    Plugins,
    Flows,
    Pods,
}

#[derive(clap::Args)]
struct Flags {
    /// The comparisons to run
    #[arg(long, value_delimiter = ',', default_value = "dns,status,port,pods,plugins,flows")]
    only: Vec<Part>,
    /// Number of flow scenarios; each has the seed after the last one's
    #[arg(long, default_value_t = 20)]
    flows: u64,
    /// Number of pods; each has the seed after the last one's
    #[arg(long, default_value_t = 20)]
    pods: u64,
    /// Seed of the first pod and flow scenario, and of the Services for DNS
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Pods that run at once on each node
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    batch: u8,
    /// Path of the stock kubelet, with kube-proxy and kubectl beside it
    #[arg(long)]
    kubelet: PathBuf,
    /// Path of CoreDNS
    #[arg(long)]
    coredns: PathBuf,
    /// Directory for the nodes' logs, and the manifests of pods that differ
    #[arg(long)]
    logs: PathBuf,
}

#[tokio::main]
async fn main() -> Result<()> {
    let CommandLine { xebec, command } = CommandLine::parse();
    ensure!(xebec_pki::ring_provider().install_default().is_ok(), "failed to set up TLS");
    let cluster = Cluster::new(ClusterSpec {
        name: "xebec".into(),
        dir: "/var/lib/xebec/cluster".into(),
        binary: xebec,
        placement: Placement::Namespaces { subnet: 0 },
        workers: 2,
        hollow: None,
    });
    let api = Api::connect(&cluster).await?;

    match command {
        Command::Compare(flags) => compare_and_report(&flags, &api, &cluster).await,
        Command::Bench(flags) => bench::run(&flags, &api, &cluster).await,
        Command::Upgrade(flags) => upgrade::run(&flags, &api, &cluster).await,
    }
}

async fn compare_and_report(flags: &Flags, api: &Api, cluster: &Cluster) -> Result<()> {
    stock::check_release(api, &flags.kubelet).await?;
    let nodes = [Node::ours(cluster, 1), Node::stock(cluster, &flags.kubelet, Purpose::Comparison)?];

    let mut report = Report::new(&flags.logs)?;
    let compared = compare(flags, api, cluster, &nodes, &mut report).await;
    for node in &nodes {
        node.save_log(&flags.logs)?;
    }
    compared.and(report.finish())
}

async fn compare(flags: &Flags, api: &Api, cluster: &Cluster, nodes: &[Node; 2], report: &mut Report) -> Result<()> {
    node_status::wait_for_kubelet(api, &nodes[1]).await?;

    let seeds = |count| Vec::from_iter(flags.seed..flags.seed.saturating_add(count));
    for part in &flags.only {
        match part {
            Part::Dns => dns::compare(api, cluster, &flags.coredns, flags.seed, report).await?,
            Part::Status => node_status::compare(api, nodes, report).await?,
            Part::Port => port::compare(api, cluster, &flags.kubelet.with_file_name("kubectl"), nodes, report).await?,
            Part::Plugins => plugins::compare(api, nodes, report).await?,
            Part::Flows => flows::compare(api, nodes, &seeds(flags.flows), report).await?,
            Part::Pods => {
                for seeds in seeds(flags.pods).chunks(flags.batch.into()) {
                    Batch::new(api, nodes, seeds).run(report).await?;
                }
            }
        }
    }
    Ok(())
}
