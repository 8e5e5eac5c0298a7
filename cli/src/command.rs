//! The command line: which component a process is.

use std::{env, process};

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use xebec_store::LogLevel;

use crate::{log, master, token};

/// A highly available Kubernetes control plane with a store of its own.
#[derive(Parser)]
#[command(name = "xebec", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Task(Task),
    /// The reference cluster on this machine: three masters and their nodes, each a host of its own
    #[command(subcommand)]
    Cluster(xebec_cluster::Command),
}

/// What runs until it is done or told to stop.
#[derive(Subcommand)]
enum Task {
    /// A whole master: store, API server, scheduler and controllers in one process
    Master(Box<master::Flags>),
    /// The replicated key-value store; takes etcd's flags and speaks etcd v3
    Store(Box<xebec_store::StoreCommand>),
    /// The Kubernetes API server
    Apiserver(Box<xebec_apiserver::Flags>),
    /// Assigns pods to nodes
    Scheduler(Box<xebec_scheduler::Flags>),
    /// The control loops
    Controllers(Box<xebec_controllers::Flags>),
    /// A worker node: kubelet, service proxy and DNS
    Node(Box<xebec_node::Flags>),
    /// A TCP balancer before the API servers
    Balancer(xebec_client::BalancerFlags),
    /// Break a store while clients use it, and check that nothing was lost
    Chaos(Box<xebec_chaos::run::Flags>),
    /// Bootstrap tokens, with which nodes join
    #[command(subcommand)]
    Token(token::Command),
}

/// Does what the process was called for; ends it with code 1 if that fails.
pub fn main() {
    let arguments = Arguments::parse_from(xebec_store::command_line(env::args_os(), env::vars_os()));
    let store = match &arguments.command {
        Command::Task(Task::Store(command)) => command.log(),
        _ => None,
    };
    // What people wait for tells its progress itself; the rest is read later.
    let level = match &arguments.command {
        Command::Cluster(_) | Command::Task(Task::Chaos(_) | Task::Token(_)) => LogLevel::Warn,
        Command::Task(_) => LogLevel::Info,
    };
    if let Err(error) = log::install(store.as_ref(), level).and_then(|()| run(arguments)) {
        eprintln!("xebec: {error:#}");
        if error.chain().any(xebec_store::is_stuck) {
            eprintln!("xebec: cannot start anew: {}", xebec_store::start_anew());
        }
        process::exit(1);
    }
}

fn run(arguments: Arguments) -> Result<()> {
    rustls::crypto::ring::default_provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("a TLS provider is installed already"))?;
    match arguments.command {
        Command::Task(task) => {
            let runtime =
                tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start tokio")?;
            runtime.block_on(perform(task))
        }
        // Blocks, and ends at a signal like any other of the shell's commands.
        Command::Cluster(command) => command.run(),
    }
}

async fn perform(task: Task) -> Result<()> {
    let stop = stop_on_signals()?;
    match task {
        Task::Master(flags) => master::run(*flags, stop).await,
        Task::Store(flags) => Ok(xebec_store::command(*flags, stop).await?),
        Task::Apiserver(flags) => Ok(xebec_apiserver::run(*flags, stop).await?),
        Task::Scheduler(flags) => Ok(xebec_scheduler::run(*flags, stop).await?),
        Task::Controllers(flags) => Ok(xebec_controllers::run(*flags, stop).await?),
        Task::Node(flags) => Ok(xebec_node::run(*flags, stop).await?),
        Task::Balancer(flags) => Ok(xebec_client::balancer::run(flags.listen, flags.backends, stop).await?),
        Task::Chaos(flags) => xebec_chaos::run::run(*flags, stop).await,
        Task::Token(command) => token::run(command).await,
    }
}

/// SIGTERM and SIGINT ask for an orderly end.
fn stop_on_signals() -> Result<CancellationToken> {
    let stop = CancellationToken::new();
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind).context("cannot listen for signals")?;
        let stop = stop.clone();
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                stop.cancel();
            }
        });
    }
    Ok(stop)
}
