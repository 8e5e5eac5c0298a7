//! A node's processes, and what they use.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use xebec_cluster::Cluster;
use xebec_machine::{
    process::{Launch, Slot},
    usage,
};

use crate::node::Node;

/// Fixed on Linux, for `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

pub(super) struct Side {
    pub(super) node: Node,
    /// As the node's host reaches it.
    pub(super) dns: SocketAddr,
    /// The agent; or the kubelet, kube-proxy and CoreDNS.
    agents: Vec<Slot>,
    runtime: Slot,
    coredns: Option<Slot>,
}

/// What has passed since a [`Meter`] was started.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) wall: Duration,
    pub(super) agents: Duration,
    /// Of containerd alone, without its shims.
    pub(super) runtime: Duration,
}

pub(super) struct Meter<'a> {
    side: &'a Side,
    started: Instant,
    agents: Duration,
    runtime: Duration,
}

impl Side {
    pub(super) fn ours(cluster: &Cluster, node: Node) -> Self {
        let dns = (Ipv4Addr::new(10, 96, 0, 10), 53).into();
        Self { agents: vec![node.proxy()], runtime: cluster.runtime(&node.host), node, dns, coredns: None }
    }

    /// Starts CoreDNS on the node, with the plugins of kubeadm's configuration that a query for a Service passes.
    pub(super) fn stock(cluster: &Cluster, node: Node, coredns: &Path) -> Result<Self> {
        let host = &node.host;
        let corefile = host.dir.join("Corefile");
        let kubernetes = format!("kubernetes cluster.local {{\nkubeconfig {}\n}}", cluster.kubeconfig().display());
        fs::write(&corefile, format!(". {{\nbind 127.0.0.1\nerrors\n{kubernetes}\nloadbalance\ncache 30\n}}\n"))?;

        let slot = || Slot::new(&host.dir, "coredns");
        let argv = vec![coredns.display().to_string(), format!("-conf={}", corefile.display())];
        slot().start(&Launch { argv, network_namespace: host.network_namespace.clone(), env: Vec::new() })?;

        Ok(Self {
            agents: vec![cluster.component(host), node.proxy(), slot()],
            runtime: cluster.runtime(host),
            coredns: Some(slot()),
            dns: (Ipv4Addr::LOCALHOST, 53).into(),
            node,
        })
    }

    /// A process that starts later counts from its start.
    pub(super) fn meter(&self) -> Result<Meter<'_>> {
        Ok(Meter {
            side: self,
            started: Instant::now(),
            agents: self.cpu_of_agents()?,
            runtime: self.cpu_of_runtime()?,
        })
    }

    /// Resident memory, with the programs' own pages.
    pub(super) fn memory_mib(&self) -> Result<f64> {
        self.agents.iter().map(|slot| usage::resident_mib(slot.pid().context("a process has exited")?)).sum()
    }

    fn cpu_of_agents(&self) -> Result<Duration> {
        self.agents.iter().filter_map(Slot::pid).map(cpu_time_with_helpers).sum()
    }

    fn cpu_of_runtime(&self) -> Result<Duration> {
        usage::cpu_time(self.runtime.pid().context("containerd has exited")?)
    }
}

/// The cluster's teardown knows no CoreDNS.
impl Drop for Side {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.coredns.as_ref().map(Slot::kill) {
            eprintln!("failed to stop CoreDNS: {error:#}");
        }
    }
}

impl Meter<'_> {
    pub(super) fn read(&self) -> Result<Usage> {
        Ok(Usage {
            wall: self.started.elapsed(),
            agents: self.side.cpu_of_agents()?.checked_sub(self.agents).context("a process has restarted")?,
            runtime: self.side.cpu_of_runtime()?.saturating_sub(self.runtime),
        })
    }
}

impl Usage {
    /// Of the agents, in percent of a core.
    pub(super) fn load(self) -> f64 {
        100.0 * self.agents.div_duration_f64(self.wall)
    }

    pub(super) fn load_of_runtime(self) -> f64 {
        100.0 * self.runtime.div_duration_f64(self.wall)
    }
}

/// With that of the programs that it has run and waited for, such as `nft` and `mount`.
fn cpu_time_with_helpers(pid: i32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(')').context("no command name")?.1.split_whitespace();

    // utime, stime, cutime and cstime.
    let ticks = fields.skip(11).take(4).map(str::parse::<u32>).sum::<Result<u32, _>>()?;
    Ok(TICK * ticks)
}
