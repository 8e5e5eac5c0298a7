//! The load generators of `cargo xtask bench apiserver`, `scale` and `neighbors`, and `cargo xtask parity api`,
//! which starts the same servers.

#![forbid(unsafe_code)]

mod api;
mod compare;
mod credentials;
mod load;
mod objects;
mod parity;
mod processes;
mod scale;
mod version;

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

#[derive(Parser)]
struct Arguments {
    /// The `xebec` that is measured
    #[arg(long)]
    xebec: PathBuf,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// The same workloads on stock Kubernetes and on Xebec
    Apiserver(compare::Flags),
    /// Three masters with many hollow nodes and pods
    Scale(scale::Flags),
    /// One careless tenant beside a quiet one
    Neighbors(scale::neighbors::Flags),
    /// The same requests to kube-apiserver and to Xebec, with their responses compared
    Parity(parity::Flags),
}

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { xebec, benchmark } = Arguments::parse();
    let provider = xebec_pki::ring_provider().install_default();
    provider.ok().context("a TLS provider is installed already")?;

    // Children inherit the limit: a hollow node has four sockets.
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;

    // Not in /tmp, which is often a tmpfs, where fsync costs nothing.
    let mut dir = tempfile::Builder::new().prefix("xebec-bench.").tempdir_in("/var/tmp")?;
    println!("machine: {}", xebec_machine::describe());

    let run = async {
        match benchmark {
            Benchmark::Apiserver(flags) => compare::run(&xebec, dir.path(), &flags).await,
            Benchmark::Neighbors(flags) => scale::neighbors::run(&xebec, dir.path(), &flags).await,
            Benchmark::Parity(flags) => parity::run(&xebec, dir.path(), &flags).await,
            Benchmark::Scale(flags) => scale::run(&xebec, dir.path(), &flags).await,
        }
    };
    let result = tokio::select! {
        result = run => result,
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
    };

    dir.disable_cleanup(result.is_err());
    result.with_context(|| format!("the run failed; the logs are in {}", dir.path().display()))
}
