//! Whether a leader's host loses packets that another candidate's does not (ADR 0192).
//!
//! A renewal is small, is repeated, and may go no further than the leader's own store member. So a leader behind a wrong MTU, a bad
//! cable or a firewall rule keeps its lease, although its clients get nothing through. A waiting candidate therefore pings the
//! leader's host with packets of full size, and connects to its API port. When either fails, it compares that host with those of the
//! other candidates. Kernels answer both, so the leader's load is not taken for a fault.
//!
//! The comparison shows whose fault it is. Nothing follows if the loss is the candidate's own or everybody's, or if ICMP is filtered.

use super::fence::{Holder, PREFIX};
use super::ping::{self, Pinger, Size};
use crate::store::{Store, prefix_end};
use crate::ticks::until_tick;
use futures::FutureExt as _;
use futures::future::{BoxFuture, WeakShared, join_all};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Probes of each kind for each host in one comparison.
const PROBES: u32 = 20;
/// So many of them are lost only by chance if 5 % of all packets are, and mostly if 30 % are.
const LOST_MIN: u32 = 7;
/// A host loses packets by their size if it loses this many times more large pings than small ones.
const LARGE_LOSS_FACTOR: u32 = 4;
/// The pause after a comparison that showed nothing doubles up to this, so that a bad network gets little further load.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Candidates of all elections that are read.
const CANDIDATES_MAX: i64 = 1000;

/// Shared by all campaigns of one process, whose leaders are mostly on one host.
#[derive(Default)]
pub struct PacketLoss {
    watches: Mutex<HashMap<SocketAddr, WeakShared<BoxFuture<'static, ()>>>>,
}

/// The probes of one host that got no response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Lost {
    large_pings: u32,
    small_pings: u32,
    connections: u32,
}

impl Lost {
    fn is_worse_than(self, other: Self) -> bool {
        // A host that answers nothing is dead or paused, which its lease shows. It looks the same if it filters ICMP.
        let is_silent = self.small_pings == PROBES && self.connections == PROBES;
        let loses_connections = self.connections >= LOST_MIN && !is_silent;
        // Pings that are lost whatever their size may have met a rate limit.
        let loses_large = self.large_pings >= LOST_MIN.max(self.small_pings * LARGE_LOSS_FACTOR);

        other.connections == 0 && (loses_connections || (loses_large && other.large_pings == 0))
    }
}

impl PacketLoss {
    /// Returns once the host of the leader's API server is to blame. `own` is this API server's host.
    pub(super) async fn wait(&self, store: &Arc<Store>, leader: SocketAddr, own: IpAddr) {
        let watch = {
            let mut watches = self.watches.lock();
            watches.retain(|_, watch| watch.upgrade().is_some());

            watches.get(&leader).and_then(WeakShared::upgrade).unwrap_or_else(|| {
                let watch = watch_host(Arc::clone(store), leader, own).boxed().shared();
                watches.extend(watch.downgrade().map(|weak| (leader, weak)));
                watch
            })
        };
        watch.await;
    }
}

async fn watch_host(store: Arc<Store>, leader: SocketAddr, own: IpAddr) {
    let pinger = match Pinger::connect(leader.ip()) {
        Ok(pinger) => pinger,
        Err(error) => {
            tracing::info!(%leader, %error, "failed to ping the leader's host; its packet loss will not be noticed");
            return std::future::pending().await;
        }
    };

    let mut pause = PROBE_INTERVAL;
    loop {
        sleep(until_tick(pause)).await;
        if tokio::join!(pinger.count_lost(Size::Full, 1), count_lost_connections(leader, 1)) == (0, 0) {
            pause = PROBE_INTERVAL;
            continue;
        }

        if let Some(lost) = compare(&store, leader, own).await {
            tracing::warn!(
                %leader,
                large_pings = lost.large_pings,
                connections = lost.connections,
                of = PROBES,
                "the leader's host loses packets, and another master's does not; check its network, MTU and firewall"
            );
            return;
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// What the leader's host has lost, if a third one did better.
async fn compare(store: &Store, leader: SocketAddr, own: IpAddr) -> Option<Lost> {
    let page = store.list(PREFIX.as_bytes(), &prefix_end(PREFIX.as_bytes()), CANDIDATES_MAX, 0).await.ok()?;
    let is_third = |server: &SocketAddr| ![leader.ip(), own].contains(&server.ip());
    let mut others: BTreeSet<_> = page.kvs.iter().filter_map(Holder::of).map(|it| it.server).filter(is_third).collect();

    // Without a third candidate, two with a bad link between them would depose each other for ever. Not in a full store, where
    // candidates cannot enter, and so may be missing.
    if others.is_empty() && store.usage().await.ok()?.0.is_full {
        let hosts = store.member_hosts().await.ok()?;
        others.extend(hosts.into_iter().map(|host| SocketAddr::new(host, leader.port())).filter(is_third));
    }
    if others.is_empty() {
        return None;
    }

    let (lost, others) = tokio::join!(measure(leader), join_all(others.into_iter().map(measure)));
    lost.filter(|lost| others.into_iter().flatten().any(|other| lost.is_worse_than(other)))
}

async fn measure(server: SocketAddr) -> Option<Lost> {
    let count_lost_pings = async |size| Some(Pinger::connect(server.ip()).ok()?.count_lost(size, PROBES).await);
    let (large_pings, small_pings, connections) = tokio::join!(
        count_lost_pings(Size::Full),
        count_lost_pings(Size::Small),
        count_lost_connections(server, PROBES)
    );
    Some(Lost { large_pings: large_pings?, small_pings: small_pings?, connections })
}

/// A refusal is a response, on which the failure detector acts by itself. The timeout is below that of a retransmission.
async fn count_lost_connections(server: SocketAddr, count: u32) -> u32 {
    let attempts = (0..count).map(async |number| {
        sleep(ping::INTERVAL * number).await;
        match timeout(ping::REPLY_TIMEOUT, TcpStream::connect(server)).await {
            Ok(Ok(_)) => 0,
            Ok(Err(error)) => u32::from(error.kind() != ErrorKind::ConnectionRefused),
            Err(_) => 1,
        }
    });
    join_all(attempts).await.into_iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each host's lost large pings, small pings and connections.
    fn is_blamed(leader: [u32; 3], other: [u32; 3]) -> bool {
        let lost = |[large_pings, small_pings, connections]: [u32; 3]| Lost { large_pings, small_pings, connections };
        lost(leader).is_worse_than(lost(other))
    }

    #[test]
    fn the_leader_is_blamed_only_for_loss_that_another_host_does_not_have() {
        assert!(is_blamed([20, 0, 0], [0, 0, 0]), "a wrong MTU");
        assert!(is_blamed([10, 9, 11], [0, 0, 0]), "a bad cable");
        assert!(is_blamed([0, 0, 20], [0, 0, 0]), "a firewall rule on the API port");

        assert!(!is_blamed([3, 2, 2], [0, 0, 0]), "little loss");
        assert!(!is_blamed([20, 0, 0], [20, 0, 0]), "the candidate's own MTU, or everybody's");
        assert!(!is_blamed([10, 9, 11], [1, 0, 1]), "loss everywhere");
        assert!(!is_blamed([20, 20, 20], [0, 0, 0]), "a pause");
    }

    #[test]
    fn a_filter_or_a_rate_limit_on_pings_blames_nobody() {
        assert!(!is_blamed([20, 20, 0], [0, 0, 0]));
        assert!(!is_blamed([14, 18, 0], [0, 0, 0]));
    }
}
