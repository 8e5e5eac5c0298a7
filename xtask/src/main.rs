//! The only entrance for developers: brings the reference cluster up and down, runs the tests, keeps the house tidy.

#![forbid(unsafe_code)]

mod bench;
mod build;
mod chaos;
mod cluster;
mod fuzz;
mod mutations;
mod profile;
mod rocksdb;
mod sim;
mod tests;
mod tidy;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};

use crate::build::{Need, Profile};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Xebec's developer commands")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Build `xebec` as it is shipped, and print where it is
    Build,
    /// Build, and start the reference cluster: three masters and two nodes, each a host of its own
    #[command(
        after_help = "--hollow N: three masters and N hollow nodes on the loopback address instead; no root, no containers"
    )]
    Up(Words),
    /// Stop the cluster and remove everything it left on this machine, its data included
    Down(Words),
    /// Add a worker node to the running cluster
    #[command(after_help = "--token TOKEN: a bootstrap token, as `up` and `xebec token create` print it")]
    Join(Words),
    /// Kill or start single hosts of the running cluster
    #[command(after_help = "list | kill NAME [--host: a node with its containers] | start NAME")]
    Host(Words),
    /// Run every test, real containers included
    Test {
        /// Only the tests that need no cluster
        #[arg(long)]
        quick: bool,
    },
    /// Simulate clusters of the store from seeds: deterministic, with network, disk and clock faults
    #[command(after_help = "--seeds N --seed S --members 3|5 --steps MILLISECONDS --plant BUG --verbose")]
    Sim(Words),
    /// Fuzz every decoder of the store that takes bytes from outside, guided by coverage
    #[command(after_help = "--target NAMES --seconds N --seed S | list | replay [--target NAME FILES]")]
    Fuzz(Words),
    /// Format, lints, dependency direction, file sizes, no sleeping tests
    Tidy,
    /// Break a store or a control plane while clients use it, and check that nothing was lost; with --mutation BUG, plant this
    /// bug in it first (`cargo xtask mutations` knows them): the run should fail
    #[command(after_help = "--time 5m --seed S --faults NAMES --workload NAMES ...; all of them: -- --help")]
    Chaos(Words),
    /// Plant bugs in the store and the API server, and see that simulations and chaos runs find each
    Mutations {
        /// Only chaos runs, and of them what takes seconds: as in the tests
        #[arg(long)]
        quick: bool,
        /// Only this bug
        #[arg(long, value_name = "BUG")]
        only: Option<String>,
    },
    /// Count what `xebec` does under load, for the compiler to optimise `dist` builds by
    Profile,
    /// Measure
    Bench {
        /// What to measure
        #[command(subcommand)]
        what: Bench,
    },
}

/// What is passed on to the program that does the work. `--help` is answered here: nothing has to be built for it.
#[derive(Args)]
struct Words {
    /// Passed on to the program that does the work
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

#[derive(Subcommand)]
enum Bench {
    /// The reference cluster: start-up, idle cost, a Deployment's pods, failover
    Cluster,
    /// The store: the same work on three members of ours and three of etcd's, as a table of ratios
    Store {
        /// The etcd binary to compare with; without it only ours is measured
        #[arg(long, value_name = "PATH_TO_ETCD")]
        against: Option<std::path::PathBuf>,
        /// What else to pass on: `-- --rows put,list --clients 64 --seconds 5`
        #[arg(last = true)]
        options: Vec<String>,
    },
}

fn main() {
    if fuzz::is_compiler_wrapper() {
        fuzz::compile();
    }
    if let Err(error) = run(Arguments::parse()) {
        eprintln!("error: {error:#}");
        std::process::exit(1);
    }
}

fn run(arguments: Arguments) -> Result<()> {
    match arguments.command {
        Command::Build => {
            build::install_missing(Need::Build)?;
            println!("{}", build::xebec(Profile::Dist)?.display());
            Ok(())
        }
        Command::Up(Words { words }) => cluster::run("up", &words),
        Command::Down(Words { words }) => cluster::run("down", &words),
        Command::Join(Words { words }) => cluster::run("join", &words),
        Command::Host(Words { words }) => cluster::run("host", &words),
        Command::Test { quick } => tests::run(quick),
        Command::Sim(Words { words }) => sim::run(&words),
        Command::Fuzz(Words { words }) => fuzz::run(&words),
        Command::Tidy => tidy::run(),
        Command::Chaos(Words { words }) => chaos::run(&words),
        Command::Mutations { quick, only } => {
            let extent = if quick { mutations::Extent::Quick } else { mutations::Extent::All };
            mutations::run(extent, only.as_deref())
        }
        Command::Profile => profile::take(),
        Command::Bench { what: Bench::Cluster } => bench::cluster::run(),
        Command::Bench { what: Bench::Store { against, options } } => bench::store::run(against.as_deref(), &options),
    }
}
