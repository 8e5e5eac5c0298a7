//! `xebec cluster`: the reference cluster from the command line.

use std::{
    env, fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Subcommand;
use nix::fcntl::{Flock, FlockArg};
use xebec_installer::Release;
use xebec_machine::{entrance, kubectl, preflight};

use crate::{
    Cluster, ClusterSpec, Host, Placement, State, create_token, example, kill_worker_host, kubernetes_version,
    local_volumes, node_args, progress::Progress, start_host,
};
use xebec_installer::Role;

/// The command line of `xebec cluster`.
#[derive(Debug, clap::Args)]
pub struct CommandLine {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Default, clap::Args)]
struct Options {
    /// With `up`: also apply the guestbook, wait until it answers, and print its address
    #[arg(long, global = true)]
    example: bool,
    /// With `up`: give hosts, pods and Services IPv6 addresses too
    #[arg(long, global = true)]
    dual_stack: bool,
    /// With `up`: Kubernetes version at which a new cluster starts, from 1.35 to 1.37 [default: the newest]
    #[arg(long, global = true, value_name = "VERSION")]
    kubernetes_version: Option<Release>,
    /// With `up`, `join` or `host start`: a flag of `xebec node` for those nodes, such as pod-network=none. Repeatable; the
    /// flags replace those given before, and an empty one removes them
    #[arg(long, global = true, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    node_arg: Vec<String>,
    /// With `down` or `host`: act only on this cluster [default: `down` on both, `host` on the first that exists]
    #[arg(long, global = true, value_name = "CLUSTER")]
    only: Option<Kind>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Kind {
    /// The cluster of `up`
    Reference,
    /// The cluster of `up --hollow`
    Hollow,
}

impl Options {
    fn check(&self, command: &Command) -> Result<()> {
        let is_up = matches!(command, Command::Up { .. });
        let has_containers = matches!(command, Command::Up { hollow: None });
        let starts_nodes = is_up || matches!(command, Command::Join { .. } | Command::Host(HostCommand::Start { .. }));
        let chooses = matches!(command, Command::Down | Command::Host(_));

        ensure!(has_containers || !self.dual_stack, "--dual-stack is for `up` without --hollow");
        ensure!(has_containers || !self.example, "--example is for `up` without --hollow");
        ensure!(is_up || self.kubernetes_version.is_none(), "--kubernetes-version is for `up`");
        ensure!(starts_nodes || self.node_arg.is_empty(), "--node-arg is for `up`, `join` and `host start`");
        ensure!(chooses || self.only.is_none(), "--only is for `down` and `host`");
        Ok(())
    }
}

impl CommandLine {
    /// See [`Command::run`].
    ///
    /// # Errors
    /// A prerequisite is missing, or a step failed.
    pub fn run(self) -> Result<()> {
        let Self { command, options } = self;
        options.check(&command)?;

        match command {
            Command::Up { hollow } => up(hollow, &options),
            Command::Down => down(options.only),
            Command::Join { token } => join(&token, &options.node_arg),
            Command::Host(HostCommand::List) => list(options.only),
            Command::Host(HostCommand::Kill { name, host }) => kill(options.only, &name, host),
            Command::Host(HostCommand::Start { name }) => start(&name, &options),
        }
    }
}

/// Subcommands of `xebec cluster`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start the reference cluster: three masters and two nodes, each in its own network namespace
    Up {
        /// Start a cluster of three masters and N hollow nodes on the loopback address instead: no root, no containers
        #[arg(long, value_name = "N")]
        hollow: Option<u8>,
    },
    /// Stop the cluster and delete everything it created on this machine, including its data
    Down,
    /// Add a worker node to the running cluster
    Join {
        /// Bootstrap token, as printed by `up` and `xebec token create`
        #[arg(long)]
        token: String,
    },
    /// List, kill or start hosts of the running cluster
    #[command(subcommand)]
    Host(HostCommand),
}

/// Subcommands of `xebec cluster host`.
#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// List the hosts, their processes and the current leaders
    List,
    /// Kill a host's process with SIGKILL (m1..m3: a whole master; n1...: the node agent; --host: its containers too)
    Kill {
        /// Name of the host, such as m1 or n2
        name: String,
        /// For a node: also kill its container runtime and containers, as a power failure would
        #[arg(long)]
        host: bool,
    },
    /// Start a killed host again
    Start {
        /// Name of the host, such as m1 or n2
        name: String,
    },
}

impl Command {
    /// Runs the command. It blocks and creates tokio runtimes, so it must not be called from async code.
    ///
    /// # Errors
    /// A prerequisite is missing, or a step failed.
    pub fn run(self) -> Result<()> {
        CommandLine { command: self, options: Options::default() }.run()
    }
}

/// The example application, suggested if the command runs in a checkout.
const GUESTBOOK: &str = "examples/guestbook/";
/// The first port of the loopback cluster.
const LOOPBACK_BASE_PORT: u16 = 16440;
/// Time in which an agent exits if a flag's value is invalid.
const FLAG_CHECK_TIME: Duration = Duration::from_secs(3);
/// Maximum number of hollow nodes that one process simulates.
const HOLLOW_NODES_MAX: u8 = 100;
/// In the hollow cluster's directory: its number of nodes, for `host start`.
const HOLLOW_NODES_FILE: &str = "hollow-nodes";

fn reference(binary: PathBuf) -> ClusterSpec {
    ClusterSpec {
        name: "xebec".into(),
        dir: "/var/lib/xebec/cluster".into(),
        binary,
        placement: Placement::Namespaces { subnet: 0 },
        workers: 2,
        hollow: None,
    }
}

fn hollow(nodes: u8, binary: PathBuf) -> ClusterSpec {
    let home = env::var_os("HOME").map_or_else(|| "/tmp".into(), PathBuf::from);
    ClusterSpec {
        name: "xebec-hollow".into(),
        dir: home.join(".local/state/xebec/hollow"),
        binary,
        placement: Placement::Loopback { base_port: LOOPBACK_BASE_PORT },
        workers: 1,
        hollow: Some(nodes),
    }
}

/// The two clusters that this command can manage, or the chosen one.
fn known_clusters(only: Option<Kind>) -> Result<Vec<ClusterSpec>> {
    let reference = reference(this_program()?);
    let hollow = hollow(1, this_program()?);
    Ok(match only {
        None => vec![reference, hollow],
        Some(Kind::Reference) => vec![reference],
        Some(Kind::Hollow) => vec![hollow],
    })
}

/// The running binary, which contains every component.
fn this_program() -> Result<PathBuf> {
    env::current_exe().context("cannot find this program")
}

fn up(hollow_nodes: Option<u8>, options: &Options) -> Result<()> {
    let spec = match hollow_nodes {
        Some(nodes) if !(1..=HOLLOW_NODES_MAX).contains(&nodes) => {
            bail!("--hollow takes 1 to {HOLLOW_NODES_MAX} nodes")
        }
        Some(nodes) => hollow(nodes, this_program()?),
        None if !preflight::is_root() => {
            bail!(
                "the reference cluster makes network namespaces and containers and needs root: use sudo, or start one without containers: {} up --hollow 2",
                entrance()
            )
        }
        None => reference(this_program()?),
    };

    let _lock = lock(&spec)?;
    if options.dual_stack {
        spec.enable_dual_stack()?;
    }
    if let Some(release) = options.kubernetes_version {
        kubernetes_version::set_initial_version(&spec, release)?;
    }
    if let Some(nodes) = hollow_nodes {
        // An existing cluster may have a class of that name.
        if State::load(&spec.dir)?.is_none() {
            local_volumes::enable_local_volumes(&spec)?;
        }
        fs::write(spec.dir.join(HOLLOW_NODES_FILE), nodes.to_string())?;
    }

    let cluster = Cluster::new(spec);
    if !options.node_arg.is_empty() {
        for host in hosts(&cluster)?.iter().filter(|host| host.role == Role::Worker) {
            node_args::set_node_args(&cluster, host, &options.node_arg)?;
        }
        node_args::set_default(&cluster.spec, &options.node_arg)?;
    }

    let started = Instant::now();
    crate::install(&cluster)?;
    crate::up(&cluster)?;
    if let Some(release) = options.kubernetes_version {
        kubernetes_version::require_version(&cluster, release)?;
    }

    let guestbook =
        if options.example { Some(Progress::new(1).step("the guestbook", |_| example::run(&cluster))?) } else { None };

    eprintln!("ready after {:.1} s\n", started.elapsed().as_secs_f64());
    print_usage(&cluster)?;
    if let Some(url) = guestbook {
        println!("# the guestbook is at {url}");
    }
    if let Err(advice) = kubectl::check() {
        eprintln!("\n{advice}");
    }
    Ok(())
}

fn print_usage(cluster: &Cluster) -> Result<()> {
    let entrance = entrance();
    println!("export KUBECONFIG={}", cluster.kubeconfig().display());
    println!("kubectl get nodes -o wide");
    println!("{} dashboard      # the cluster in a browser", this_program()?.display());
    if Path::new(GUESTBOOK).exists() {
        println!("kubectl apply -f {GUESTBOOK} && kubectl rollout status deployment/frontend");
    }
    if cluster.spec.has_hosts() {
        println!("{entrance} join --token {}      # a third node", create_token(cluster)?);
        println!("{entrance} host kill m1 && {entrance} host start m1      # kill a master, restart it");
    }
    println!("{entrance} down      # stop, and remove everything");
    Ok(())
}

fn down(only: Option<Kind>) -> Result<()> {
    let mut found = false;
    for spec in known_clusters(only)? {
        if spec.dir.exists() {
            found = true;
            if spec.has_hosts() && !preflight::is_root() {
                bail!(
                    "the cluster under {} was started by root; take it down as root, or add --only hollow",
                    spec.dir.display()
                );
            }

            let lock_held = lock(&spec)?;
            let lock_file = lock_path(&spec);
            crate::down(&Cluster::new(spec))?;
            fs::remove_file(&lock_file).with_context(|| format!("cannot remove {}", lock_file.display()))?;
            drop(lock_held);
        }
    }

    eprintln!("{}", if found { "cluster removed" } else { "no cluster found" });
    Ok(())
}

fn join(token: &str, flags: &[String]) -> Result<()> {
    let cluster = running(None)?;
    let _lock = lock(&cluster.spec)?;
    if !flags.is_empty() {
        node_args::set_node_args(&cluster, &cluster.spec.worker(crate::up::next_worker(&cluster)?), flags)?;
    }

    let host = crate::join(&cluster, token)?;
    println!("{} has joined", host.name);
    Ok(())
}

fn list(only: Option<Kind>) -> Result<()> {
    let cluster = running(only)?;
    // Hosts are listed even if a leader cannot be determined.
    let leaders = [
        ("store", cluster.store_leader()),
        ("scheduler", cluster.scheduler_leader()),
        ("controllers", cluster.controllers_leader()),
    ];

    for host in hosts(&cluster)? {
        let state = cluster.component(&host).pid().map_or_else(|| "stopped".into(), |pid| format!("pid {pid}"));
        let leads = |leader: &Result<Host>| leader.as_ref().is_ok_and(|leader| leader.name == host.name);
        let led: Vec<_> = leaders.iter().filter(|(_, leader)| leads(leader)).map(|(what, _)| *what).collect();
        let role = if led.is_empty() { String::new() } else { format!("leads: {}", led.join(", ")) };
        println!("{}", format!("{:<4} {:<15} {state:<12} {role}", host.name, host.address).trim_end());
    }

    for (what, leader) in leaders {
        if let Err(error) = leader {
            eprintln!("failed to find the leader of the {what}: {error:#}");
        }
    }
    Ok(())
}

fn kill(only: Option<Kind>, name: &str, whole_host: bool) -> Result<()> {
    let cluster = running(only)?;
    let host = find(&cluster, name)?;
    if whole_host && host.role == Role::Worker {
        kill_worker_host(&cluster, &host)?;
    } else {
        cluster.component(&host).kill()?;
    }
    println!("{name} killed");
    Ok(())
}

fn start(name: &str, options: &Options) -> Result<()> {
    let cluster = running(options.only)?;
    let host = find(&cluster, name)?;
    if !options.node_arg.is_empty() {
        ensure!(host.role == Role::Worker, "--node-arg is for nodes, and {name} is a master");
        node_args::set_node_args(&cluster, &host, &options.node_arg)?;
    }

    start_host(&cluster, &host)?;
    if !options.node_arg.is_empty() {
        std::thread::sleep(FLAG_CHECK_TIME);
        cluster.component(&host).ensure_running().context("start it with other flags, or with none: --node-arg=")?;
    }
    println!("{name} started");
    Ok(())
}

fn running(only: Option<Kind>) -> Result<Cluster> {
    for spec in known_clusters(only)? {
        if State::load(&spec.dir)?.is_some() {
            let saved = fs::read_to_string(spec.dir.join(HOLLOW_NODES_FILE)).ok().and_then(|text| text.parse().ok());
            return Ok(Cluster::new(ClusterSpec { hollow: saved.or(spec.hollow), ..spec }));
        }
    }
    bail!("no cluster is running: {} up", entrance())
}

fn hosts(cluster: &Cluster) -> Result<Vec<Host>> {
    let state = State::load(&cluster.spec.dir)?.unwrap_or_default();
    let workers = state.workers.iter().map(|number| cluster.spec.worker(*number));
    Ok(cluster.spec.masters().into_iter().chain(workers).collect())
}

fn find(cluster: &Cluster, name: &str) -> Result<Host> {
    let hosts = hosts(cluster)?;
    let names: Vec<_> = hosts.iter().map(|host| host.name.clone()).collect();
    hosts
        .into_iter()
        .find(|host| host.name == name)
        .with_context(|| format!("unknown host {name}; the hosts are {}", names.join(", ")))
}

fn lock_path(spec: &ClusterSpec) -> PathBuf {
    spec.dir.with_file_name(format!("{}.lock", spec.name))
}

/// Takes the lock that lets one command at a time change a cluster.
fn lock(spec: &ClusterSpec) -> Result<Flock<fs::File>> {
    let path = lock_path(spec);
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    let file = fs::File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock)
        .map_err(|(_, _)| anyhow::anyhow!("another command is changing this cluster; wait for it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_chosen_cluster_is_acted_on() {
        let names = |only| known_clusters(only).unwrap().into_iter().map(|spec| spec.name).collect::<Vec<_>>();
        assert_eq!(names(None), ["xebec", "xebec-hollow"]);
        assert_eq!(names(Some(Kind::Reference)), ["xebec"]);
        assert_eq!(names(Some(Kind::Hollow)), ["xebec-hollow"]);
    }

    #[test]
    fn an_option_of_another_subcommand_is_rejected() {
        let only = Options { only: Some(Kind::Hollow), ..Options::default() };
        let flags = Options { node_arg: vec!["disable-dns".into()], ..Options::default() };
        let commands = [Command::Down, Command::Up { hollow: None }];

        assert_eq!(commands.each_ref().map(|command| only.check(command).is_ok()), [true, false]);
        assert_eq!(commands.each_ref().map(|command| flags.check(command).is_ok()), [false, true]);
    }
}
