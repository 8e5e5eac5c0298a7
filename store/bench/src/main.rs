//! Benchmarks the store against etcd with the same client, workloads and disk, one after the other.
//!
//! Three members of each run on loopback with default settings and real fsync. A row is one workload at one number of
//! clients, each with one request in flight. The two sides alternate several times per row, so that a temporary
//! slowdown of the machine affects both. `--structure` runs operational scenarios instead: see [`structure`].

#![forbid(unsafe_code)]

mod gap;
mod line;
mod load;
mod members;
mod rows;
mod session;
mod side;
mod structure;
mod table;
mod usage;
mod watchers;

use std::{path::PathBuf, time::Duration};

use anyhow::Result;
use clap::Parser;

use crate::{rows::Row, side::Measured};

/// The load generator's CPU use lowers both results, and this allocator needs less than the C library's.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Benchmarks the store, optionally against etcd.
#[derive(Debug, Parser)]
#[command(name = "store-bench")]
pub struct Arguments {
    /// The `xebec` binary, or one that accepts etcd's flags directly
    #[arg(long)]
    xebec: PathBuf,
    /// The `etcd` binary; without it only Xebec is measured
    #[arg(long)]
    against: Option<PathBuf>,
    /// Seconds per round of each workload, after one second of warm-up
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// Rounds per workload and side
    #[arg(long, default_value_t = 3)]
    turns: usize,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,64,512")]
    clients: Vec<usize>,
    /// Workloads to run; all by default
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    #[command(flatten)]
    structure: structure::Sizes,
    /// How often the leader is killed to measure the write gap; 0 skips it
    #[arg(long, default_value_t = 5)]
    kills: usize,
    /// The members' data directory, on the disk to measure
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let mut sides = vec![("xebec", arguments.xebec)];
    sides.extend(arguments.against.map(|etcd| ("etcd", etcd)));
    if !arguments.structure.trials().is_empty() {
        return structure::measure(&sides, &arguments.dir, &arguments.structure).await;
    }
    let rows = if arguments.rows.is_empty() { Row::ALL.to_vec() } else { arguments.rows.clone() };
    let plan = side::Plan {
        rows,
        clients: arguments.clients,
        turns: arguments.turns.max(1),
        duration: Duration::from_secs(arguments.seconds),
        kills: arguments.kills,
    };
    let measured: Vec<Measured> = side::measure(&sides, &arguments.dir, &plan).await?;
    print!("{}", table::render(&measured));
    Ok(())
}
