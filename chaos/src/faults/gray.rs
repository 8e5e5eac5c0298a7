//! Gray failures: the leader is half alive. Its heartbeats get through, at least now and then, and its work does not.

use std::{fmt, time::Duration};

use anyhow::Result;
use nix::sys::signal::Signal;
use rand::rngs::StdRng;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{ClusterState, Injection, names};
use crate::{packet_filter, stores::Hosts, workloads::REQUEST_TIMEOUT};

/// Larger packets vanish, as behind a tunnel with a wrong MTU.
const PACKET_BYTES_MAX: usize = 1_400;
/// The workloads' values are numbers, which fit any packet. So the fault writes one that does not, outside their keys.
const LARGE_KEY: &str = "chaos-large-value";
const LARGE_VALUE_BYTES: usize = 4_000;
const LARGE_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// The last one repeats. In between, the leader runs until the nemesis looks again.
const STALLS_MILLIS: [u64; 9] = [200, 200, 200, 450, 450, 700, 1_200, 2_000, 4_000];

pub(crate) struct Gray {
    member: usize,
    kind: Kind,
    /// Large writes or stalls so far, and when the next step is due.
    steps: usize,
    due: Instant,
}

enum Kind {
    /// With the large writes in flight.
    Mtu(JoinSet<()>),
    Port,
    Stalls {
        is_stopped: bool,
    },
}

pub(super) fn mtu(state: ClusterState, rng: &mut StdRng) -> Injection {
    plan(state, rng, Kind::Mtu(JoinSet::new()))
}

pub(super) fn port(state: ClusterState, rng: &mut StdRng) -> Injection {
    plan(state, rng, Kind::Port)
}

pub(super) fn stalls(state: ClusterState, rng: &mut StdRng) -> Injection {
    plan(state, rng, Kind::Stalls { is_stopped: false })
}

fn plan(state: ClusterState, rng: &mut StdRng, kind: Kind) -> Injection {
    Injection::Gray(Gray { member: state.leader_or_any(rng), kind, steps: 0, due: Instant::now() })
}

impl Gray {
    pub(super) fn inject(&self, hosts: &Hosts) -> Result<()> {
        let host = &hosts.member(self.member).host;
        let others = hosts.members().iter().filter(|other| other.host.address != host.address);
        let peers = others.map(|other| other.host.address.to_string()).collect::<Vec<_>>().join(", ");

        match self.kind {
            Kind::Mtu(_) => {
                let large = |end| format!("ip {end} {{ {peers} }} ip length > {PACKET_BYTES_MAX}");
                packet_filter::drop_packets(host, &[("input", &large("saddr")), ("output", &large("daddr"))])
            }
            Kind::Port => {
                let url = host.store_peer_url();
                let peer_port = url.rsplit(':').next().unwrap_or_default();
                let calls = format!("ip saddr {{ {peers} }} tcp dport {peer_port}");
                packet_filter::drop_packets(host, &[("input", &calls)])
            }
            Kind::Stalls { .. } => Ok(()),
        }
    }

    /// Takes the next step, if one is due.
    pub(crate) fn advance(&mut self, hosts: &Hosts) -> Result<()> {
        if Instant::now() < self.due {
            return Ok(());
        }

        match &mut self.kind {
            Kind::Mtu(writes) => {
                let etcd = hosts.member(self.steps % hosts.members().len()).client()?;
                writes.spawn(async move {
                    let outcome =
                        timeout(REQUEST_TIMEOUT, etcd.put_text(LARGE_KEY, "x".repeat(LARGE_VALUE_BYTES))).await;
                    tracing::debug!(?outcome, "wrote a large value");
                });
                self.due = Instant::now() + LARGE_WRITE_INTERVAL;
            }
            Kind::Port => return Ok(()),
            Kind::Stalls { is_stopped } if *is_stopped => {
                *is_stopped = false;
                return hosts.member(self.member).signal(Signal::SIGCONT);
            }
            Kind::Stalls { is_stopped } => {
                *is_stopped = true;
                hosts.member(self.member).signal(Signal::SIGSTOP)?;
                self.due =
                    Instant::now() + Duration::from_millis(STALLS_MILLIS[self.steps.min(STALLS_MILLIS.len() - 1)]);
            }
        }
        self.steps += 1;
        Ok(())
    }

    pub(super) fn heal(&self, hosts: &Hosts) -> Result<()> {
        let member = hosts.member(self.member);
        match self.kind {
            Kind::Mtu(_) | Kind::Port => member.hear_all(),
            Kind::Stalls { .. } => member.signal(Signal::SIGCONT),
        }
    }
}

impl fmt::Display for Gray {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&names(&[self.member]))
    }
}
