//! The same requests to kube-apiserver and to Xebec, with their responses compared: single writes, sequences and metrics.

mod manifests;
mod metrics;
mod mutations;
mod response;
mod sequences;
mod stock_features;
mod tally;
mod writes;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Args;
use xebec_api::{Release, meta};

use crate::{
    compare::side::{Programs, Side},
    credentials::Credentials,
};
use tally::Criteria;

#[derive(Args)]
pub struct Flags {
    /// The etcd binary of the stock side
    #[arg(long)]
    etcd: PathBuf,
    /// The directory of kube-apiserver
    #[arg(long)]
    kubernetes: PathBuf,
    /// YAML or JSON files, or directories of them, for the single writes
    #[arg(long, num_args = 1..)]
    manifests: Vec<PathBuf>,
    /// Number of sequences
    #[arg(long)]
    sequences: u64,
    /// Seed of the first sequence
    #[arg(long)]
    seed: u64,
    /// The Kubernetes version that both sides serve
    #[arg(long, default_value_t = Release::NEWEST)]
    emulated_version: Release,
    /// Also print the differences that do not fail the run
    #[arg(long)]
    verbose: bool,
}

pub async fn run(xebec: &Path, dir: &Path, flags: &Flags) -> Result<()> {
    let seeds = flags.seed..flags.seed.checked_add(flags.sequences).context("--seed is too large")?;
    let credentials = Credentials::create(dir)?;
    let release = flags.emulated_version;
    let criteria = Criteria { release, is_verbose: flags.verbose };

    let programs = Programs::Stock { etcd: &flags.etcd, kubernetes: &flags.kubernetes, release };
    let features = stock_features::flags(release);
    let stock = Side::start_with(programs, dir, &credentials, &features).await?;
    let ours = Side::start(Programs::Xebec(xebec, release), dir, &credentials).await?;
    let version = stock.api(0).get("/version").await?;
    println!("stock: kube-apiserver {} at {release}, {}", meta::str_at(&version, &["gitVersion"]), features.join(" "));

    // The manifests come last: they may hold anything, such as a default class.
    let mut result = Ok(());
    if !seeds.is_empty() {
        result = sequences::compare([&stock, &ours], &credentials, dir, seeds, criteria).await;
    }

    // Xebec counts no deprecated request of its own clients, of which this is one.
    let kubectl = flags.kubernetes.join("kubectl").display().to_string();
    xebec_machine::shell::run(&kubectl, &["--kubeconfig", &ours.kubeconfig, "get", "--raw", "/api/v1/endpoints"])?;
    result = result.and(metrics::compare([stock.api(0), ours.api(0)]).await);
    if !flags.manifests.is_empty() {
        result = result.and(writes::compare([stock.api(0), ours.api(0)], &flags.manifests, criteria).await);
    }
    result
}
