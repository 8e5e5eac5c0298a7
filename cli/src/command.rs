//! The top-level command line, and dispatch to the components.

use std::{env, path::PathBuf, process};

use anyhow::{Context as _, Result};
use clap::{CommandFactory as _, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use xebec_client::SharedCaches;
use xebec_installer::{
    commands,
    machine::config::{Config, LogFormat},
};
use xebec_store::LogLevel;

use crate::{closed_stdout, envtest, flag_reference, installed, log, master, package, shared_flags};

/// A highly available Kubernetes control plane with a store of its own.
#[derive(Parser)]
#[command(name = "xebec", version = xebec_machine::version::describe())]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Install(Box<xebec_installer::commands::Command>),
    /// Create, prepare, list or delete the tokens with which machines join
    Token(commands::token::Token),
    #[command(flatten)]
    Task(Task),
    /// Manage the reference cluster on this machine: three masters and their nodes
    Cluster(xebec_cluster::CommandLine),
    /// Write a directory for KUBEBUILDER_ASSETS, with which controller-runtime's envtest runs Xebec; prints its path
    Envtest {
        /// The directory; it is created if it is missing
        dir: PathBuf,
        /// Kubernetes version that the API server serves, from 1.35 to 1.37 [default: the newest]
        #[arg(long, value_name = "VERSION")]
        emulated_version: Option<xebec_api::Release>,
    },
    /// Print the script with which a shell completes commands and flags
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print docs/flags.md
    #[command(hide = true)]
    FlagReference,
    /// Write the man pages and the systemd units, for packages
    #[command(hide = true)]
    PackageFiles {
        /// The directory that stands for /usr
        prefix: PathBuf,
    },
}

/// Subcommands that run on tokio until they finish or receive a signal.
#[derive(Subcommand)]
enum Task {
    /// Run the master or the node that `init` or `join` set up; their systemd units do this
    Run(installed::Flags),
    /// Run a master: the store, the API server, and the scheduler and controllers, each in a supervised process
    Master(Box<master::Flags>),
    /// Run one of a master's processes; the master does this
    #[command(hide = true)]
    MasterChild(master::child::Flags),
    /// Run a member of the key-value store; accepts etcd's flags and serves the etcd v3 API
    Store(Box<xebec_store::StoreCommand>),
    /// Run the Kubernetes API server
    Apiserver(Box<shared_flags::Apiserver>),
    /// Run the scheduler
    Scheduler(Box<shared_flags::Scheduler>),
    /// Run the controller manager
    Controllers(Box<shared_flags::Controllers>),
    /// Run the cloud controller manager: load balancers, and on AWS also nodes and routes
    CloudController(Box<shared_flags::CloudController>),
    /// Run a worker node: kubelet, service proxy and DNS
    Node(Box<shared_flags::Node>),
    /// Serve the dashboard, and print a link to it
    Dashboard(xebec_dashboard::Flags),
    /// Run a TCP load balancer in front of the API servers
    Balancer(xebec_client::BalancerFlags),
    /// Inject faults into a store or control plane under load, and check the clients' history
    Chaos(Box<xebec_chaos::run::Flags>),
}

/// Runs the subcommand; exits with code 1 if it fails.
pub fn main() {
    xebec_machine::version::set_commit(env!("BUILT_COMMIT"));
    let arguments = Arguments::parse_from(xebec_store::command_line(env::args_os(), env::vars_os()));

    let store = match &arguments.command {
        Command::Task(Task::Store(command)) => command.log(),
        _ => None,
    };
    let config = match &arguments.command {
        // An invalid file is reported when the service starts.
        Command::Task(Task::Run(flags)) => Config::load(&flags.location.config_dir).ok().flatten(),
        _ => None,
    };

    // Interactive commands print their own progress, and log only warnings.
    let level = match &arguments.command {
        Command::Task(Task::Apiserver(flags)) => flags.log_level(),
        Command::Task(Task::Scheduler(flags)) => flags.log_level(),
        Command::Task(Task::Controllers(flags)) => flags.log_level(),
        Command::Task(Task::CloudController(flags)) => flags.log_level(),
        Command::Task(Task::Node(flags)) => flags.log_level(),
        Command::Task(Task::MasterChild(flags)) if flags.debug_log => LogLevel::Debug,
        _ if config.as_ref().is_some_and(|config| shared_flags::Node::is_verbose(&config.args.node)) => LogLevel::Debug,
        Command::Task(task) if !matches!(task, Task::Chaos(_)) => LogLevel::Info,
        _ => LogLevel::Warn,
    };
    let is_json = match &arguments.command {
        Command::Task(Task::MasterChild(flags)) => flags.json_log,
        _ => config.is_some_and(|config| config.log_format == LogFormat::Json),
    };

    let logging = log::install(store.as_ref(), level, is_json);
    if let Err(error) = logging.and_then(|()| closed_stdout::exit_quietly(|| run(arguments))) {
        let causes = xebec_client::error_text::with_causes(error.as_ref());
        xebec_machine::text::print_error_line(&format!("xebec: {causes}"));
        if error.chain().any(xebec_store::is_stuck) {
            eprintln!("xebec: failed to re-execute: {}", xebec_store::reexec());
        }
        process::exit(1);
    }
}

fn run(arguments: Arguments) -> Result<()> {
    xebec_pki::ring_provider().install_default().map_err(|_| anyhow::anyhow!("a TLS provider is installed already"))?;
    let runtime = || tokio::runtime::Builder::new_multi_thread().enable_all().build().context("failed to start tokio");
    match arguments.command {
        Command::Task(task) => runtime()?.block_on(perform(task)),
        // These keep the default signal handling: each can be run again after an interruption.
        Command::Install(command) => runtime()?.block_on(command.run(&installed::check_args)),
        Command::Token(command) => runtime()?.block_on(command.run()),
        // Blocks, and keeps the default signal handling.
        Command::Cluster(command) => command.run(),
        Command::Envtest { dir, emulated_version } => envtest::run(&dir, emulated_version),
        Command::Completion { shell } => package::print_completion(Arguments::command(), shell),
        Command::FlagReference => flag_reference::print(&Arguments::command()),
        Command::PackageFiles { prefix } => package::write_files(Arguments::command(), &prefix),
    }
}

async fn perform(task: Task) -> Result<()> {
    let stop = stop_on_signals()?;
    match task {
        Task::Master(flags) => master::run(*flags, stop).await,
        Task::MasterChild(flags) => master::child::run(flags, stop).await,
        Task::Store(flags) => Ok(xebec_store::command(*flags, stop).await?),
        Task::Apiserver(flags) => Ok(xebec_apiserver::run(flags.own, stop).await?),
        Task::Scheduler(flags) => Ok(xebec_scheduler::run(flags.own, SharedCaches::default(), stop).await?),
        Task::Controllers(flags) => Ok(xebec_controllers::run(flags.own, SharedCaches::default(), stop).await?),
        Task::CloudController(flags) => {
            flags.warn_of_ineffective();
            xebec_controllers::cloud_manager::run(flags.own, stop).await
        }
        Task::Node(flags) => Ok(xebec_node::run(flags.own, stop).await?),
        Task::Dashboard(flags) => Ok(xebec_dashboard::run(flags, stop).await?),
        Task::Balancer(flags) => Ok(xebec_client::balancer::run(flags.listen, flags.backends, stop).await?),
        Task::Chaos(flags) => flags.run(stop).await,
        Task::Run(flags) => installed::run(flags, stop).await,
    }
}

/// Returns a token that SIGTERM and SIGINT cancel, for a graceful shutdown.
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
