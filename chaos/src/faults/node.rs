//! Node faults: the agent, the runtime or the whole host is killed, cut off from the masters, or given a wrong clock.

use std::fmt;

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};
use xebec_chaos_clock::Time;
use xebec_cluster::Cluster;

use super::{ClusterState, FaultAction};
use crate::{packet_filter, stores::Hosts};

/// The fault that kills a whole host, for longer than the grace period.
pub const LOST_NODE: &str = "node-lost";

/// How far a node's clock jumps at most.
const CLOCK_JUMP_SECONDS_MAX: i64 = 3_600;

/// The part of a worker host that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The node agent; containers go on.
    Agent,
    /// The container runtime; containers go on.
    Runtime,
    /// Everything, as in a power cut.
    Host,
    /// The way to and from every master; containers go on, and reach each other.
    Network,
    /// The wall clock; monotonic timers are not affected.
    Clock(Time),
}

/// A fault on one worker host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTrouble {
    /// Counted from 1, as in its name.
    number: u8,
    part: Part,
}

pub(super) fn agent(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    some(state, rng, Part::Agent)
}

pub(super) fn runtime(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    some(state, rng, Part::Runtime)
}

pub(super) fn host(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    some(state, rng, Part::Host)
}

pub(super) fn network(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    some(state, rng, Part::Network)
}

/// Back or forth.
pub(super) fn clock(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let seconds = rng.random_range(5..=CLOCK_JUMP_SECONDS_MAX);
    let ahead_seconds = if rng.random() { seconds } else { -seconds };
    some(state, rng, Part::Clock(Time { ahead_seconds, drift_ppm: 0 }))
}

fn some(state: ClusterState, rng: &mut StdRng, part: Part) -> FaultAction {
    FaultAction::Node(NodeTrouble { number: rng.random_range(1..=state.workers.max(1)), part })
}

impl NodeTrouble {
    pub(super) async fn inject(&self, hosts: &Hosts) -> Result<()> {
        let cluster = Cluster::new(hosts.spec.clone());
        let number = self.number;
        let part = self.part;
        let work = move || {
            let host = cluster.spec.worker(number);
            match part {
                Part::Agent => cluster.component(&host).kill(),
                Part::Runtime => cluster.runtime(&host).kill(),
                Part::Host => xebec_cluster::kill_worker_host(&cluster, &host),
                Part::Network => packet_filter::cut_off(&host, &cluster.spec.masters()),
                Part::Clock(time) => host.clock().set(time).context("cannot set a node's clock"),
            }
        };

        tokio::task::spawn_blocking(work).await.context("injecting a node fault panicked")?
    }

    pub(super) async fn heal(&self, hosts: &Hosts) -> Result<()> {
        let cluster = Cluster::new(hosts.spec.clone());
        let number = self.number;
        let part = self.part;
        let work = move || {
            let host = cluster.spec.worker(number);
            match part {
                Part::Agent | Part::Runtime | Part::Host => xebec_cluster::start_host(&cluster, &host),
                Part::Network => packet_filter::let_through(&host),
                Part::Clock(_) => host.clock().set(Time::default()).context("cannot set a node's clock right"),
            }
        };

        tokio::task::spawn_blocking(work).await.context("healing a node panicked")?
    }
}

impl fmt::Display for NodeTrouble {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = match self.part {
            Part::Clock(time) => return write!(out, "n{} clock {time}", self.number),
            Part::Agent => "agent",
            Part::Runtime => "runtime",
            // The pod checker matches this word to excuse containers that ended with their host.
            Part::Host => "host",
            Part::Network => "network",
        };
        write!(out, "n{} {part}", self.number)
    }
}
