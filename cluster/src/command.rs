//! `xebec cluster`: the reference cluster from the command line.

use std::{
    env, fs,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context as _, Result, bail};
use clap::Subcommand;
use nix::fcntl::{Flock, FlockArg};
use xebec_machine::{entrance, preflight};

use crate::{Cluster, ClusterSpec, Host, Placement, Role, State, create_token, kill_worker_host, start_host};

/// What can be done with the cluster on this machine.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start the reference cluster: three masters and two nodes, each a host of its own
    Up {
        /// Start a cluster of three masters and N hollow nodes on the loopback address instead: no root, no containers
        #[arg(long, value_name = "N")]
        hollow: Option<u8>,
    },
    /// Stop the cluster and remove everything it left on this machine, its data included
    Down,
    /// Add a worker node to the running cluster
    Join {
        /// A bootstrap token, as `up` and `xebec token create` print it
        #[arg(long)]
        token: String,
    },
    /// Kill or start single hosts of the running cluster
    #[command(subcommand)]
    Host(HostCommand),
}

/// What can be done with a host.
#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// Which hosts there are, and which of them run
    List,
    /// Kill a host's process with SIGKILL (m1..m3: a whole master; n1...: the node agent; --host: its containers too)
    Kill {
        /// The host
        name: String,
        /// A node with everything on it: agent, runtime and containers
        #[arg(long)]
        host: bool,
    },
    /// Start a killed host again
    Start {
        /// The host
        name: String,
    },
}

impl Command {
    /// Does it. Blocks, and makes runtimes of its own: not to be called from one.
    ///
    /// # Errors
    /// One sentence on what is missing or went wrong.
    pub fn run(self) -> Result<()> {
        match self {
            Self::Up { hollow } => up(hollow),
            Self::Down => down(),
            Self::Join { token } => join(&token),
            Self::Host(HostCommand::List) => list(),
            Self::Host(HostCommand::Kill { name, host }) => kill(&name, host),
            Self::Host(HostCommand::Start { name }) => start(&name),
        }
    }
}

/// An application to begin with, for whoever has a checkout.
const GUESTBOOK: &str = "examples/guestbook/";
/// The first port of the loopback cluster.
const LOOPBACK_BASE_PORT: u16 = 16440;
/// Hollow nodes that one process plays at most.
const HOLLOW_NODES_MAX: u8 = 100;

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

/// Where clusters of this command lie.
fn places() -> Result<[ClusterSpec; 2]> {
    Ok([reference(this_program()?), hollow(1, this_program()?)])
}

/// Every component is in this program.
fn this_program() -> Result<PathBuf> {
    env::current_exe().context("cannot find this program")
}

fn up(hollow_nodes: Option<u8>) -> Result<()> {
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
    let cluster = Cluster::new(spec);
    let started = Instant::now();
    crate::up(&cluster)?;
    eprintln!("ready after {:.1} s\n", started.elapsed().as_secs_f64());
    print_usage(&cluster)
}

fn print_usage(cluster: &Cluster) -> Result<()> {
    let entrance = entrance();
    println!("export KUBECONFIG={}", cluster.kubeconfig().display());
    println!("kubectl get nodes -o wide");
    if cluster.spec.has_hosts() {
        if Path::new(GUESTBOOK).exists() {
            println!("kubectl apply -f {GUESTBOOK} && kubectl rollout status deployment/frontend");
        }
        println!("{entrance} join --token {}      # a third node", create_token(cluster)?);
        println!("{entrance} host kill m1 && {entrance} host start m1      # lose a master, get it back");
    }
    println!("{entrance} down      # stop, and remove everything");
    Ok(())
}

fn down() -> Result<()> {
    let mut found = false;
    for spec in places()? {
        if spec.dir.exists() {
            found = true;
            if spec.has_hosts() && !preflight::is_root() {
                bail!("the cluster under {} was started by root; take it down as root", spec.dir.display());
            }
            let lock_held = lock(&spec)?;
            let lock_file = lock_path(&spec);
            crate::down(&Cluster::new(spec))?;
            fs::remove_file(&lock_file).with_context(|| format!("cannot remove {}", lock_file.display()))?;
            drop(lock_held);
        }
    }
    eprintln!("{}", if found { "the cluster is gone" } else { "no cluster is here" });
    Ok(())
}

fn join(token: &str) -> Result<()> {
    let cluster = running()?;
    let _lock = lock(&cluster.spec)?;
    let host = crate::join(&cluster, token)?;
    println!("{} has joined", host.name);
    Ok(())
}

fn list() -> Result<()> {
    let cluster = running()?;
    // Whoever wants to sink the leader has to know it. A cluster that cannot say is listed all the same.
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
            eprintln!("who leads ({what}) is unknown: {error:#}");
        }
    }
    Ok(())
}

fn kill(name: &str, whole_host: bool) -> Result<()> {
    let cluster = running()?;
    let host = find(&cluster, name)?;
    if whole_host && host.role == Role::Worker {
        kill_worker_host(&cluster, &host)?;
    } else {
        cluster.component(&host).kill()?;
    }
    println!("{name} is dead");
    Ok(())
}

fn start(name: &str) -> Result<()> {
    let cluster = running()?;
    start_host(&cluster, &find(&cluster, name)?)?;
    println!("{name} is started");
    Ok(())
}

fn running() -> Result<Cluster> {
    for spec in places()? {
        if State::load(&spec.dir)?.is_some() {
            return Ok(Cluster::new(spec));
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
        .with_context(|| format!("there is no host {name}; there are {}", names.join(", ")))
}

fn lock_path(spec: &ClusterSpec) -> PathBuf {
    spec.dir.with_file_name(format!("{}.lock", spec.name))
}

/// One command at a time changes a cluster.
fn lock(spec: &ClusterSpec) -> Result<Flock<fs::File>> {
    let path = lock_path(spec);
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    let file = fs::File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock)
        .map_err(|(_, _)| anyhow::anyhow!("another command is changing this cluster; wait for it"))
}
