//! Worker hosts: what runs on them dies, or all of it at once, or no master is heard any more.

use std::fmt;

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};
use xebec_chaos_clock::Time;
use xebec_cluster::Cluster;

use super::{Deed, Scene};
use crate::{packet_filter, stores::Hosts};

/// The fault that takes a whole host; it lasts until it is missed.
pub const LOST_NODE: &str = "node-lost";

/// How far a node's clock jumps at most.
const CLOCK_JUMP_SECONDS_MAX: i64 = 3_600;

/// What of a worker host is taken away.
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
    /// The right time. Timers run true.
    Clock(Time),
}

/// A worker host and what of it is taken away; undone by starting it again, or by letting packets through.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTrouble {
    /// Counted from 1, as in its name.
    number: u8,
    part: Part,
}

pub(super) fn agent(scene: Scene, rng: &mut StdRng) -> Deed {
    some(scene, rng, Part::Agent)
}

pub(super) fn runtime(scene: Scene, rng: &mut StdRng) -> Deed {
    some(scene, rng, Part::Runtime)
}

pub(super) fn host(scene: Scene, rng: &mut StdRng) -> Deed {
    some(scene, rng, Part::Host)
}

pub(super) fn network(scene: Scene, rng: &mut StdRng) -> Deed {
    some(scene, rng, Part::Network)
}

/// Back or forth.
pub(super) fn clock(scene: Scene, rng: &mut StdRng) -> Deed {
    let seconds = rng.random_range(5..=CLOCK_JUMP_SECONDS_MAX);
    let ahead_seconds = if rng.random() { seconds } else { -seconds };
    some(scene, rng, Part::Clock(Time { ahead_seconds, drift_ppm: 0 }))
}

fn some(scene: Scene, rng: &mut StdRng, part: Part) -> Deed {
    Deed::Node(NodeTrouble { number: rng.random_range(1..=scene.workers.max(1)), part })
}

impl NodeTrouble {
    pub(super) async fn inject(&self, hosts: &Hosts) -> Result<()> {
        let (cluster, number, part) = (Cluster::new(hosts.spec.clone()), self.number, self.part);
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
        tokio::task::spawn_blocking(work).await.context("breaking a node panicked")?
    }

    pub(super) async fn heal(&self, hosts: &Hosts) -> Result<()> {
        let (cluster, number, part) = (Cluster::new(hosts.spec.clone()), self.number, self.part);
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
            // The checks excuse what ends on a host that is lost by this word, and by no other.
            Part::Host => "host",
            Part::Network => "network",
        };
        write!(out, "n{} {part}", self.number)
    }
}
