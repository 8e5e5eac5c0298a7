//! Whether a leader's host loses packets that another candidate's does not (ADR 0192).
//!
//! A renewal is small, is repeated, and may go no further than the leader's own store member. So a leader behind a wrong MTU or a
//! bad cable keeps its lease, although its clients get nothing through. A waiting candidate therefore pings the leader's host with
//! packets of full size. When one is lost, it compares that host with those of the other candidates.
//!
//! The comparison shows whose fault it is. Nothing follows if the loss is the candidate's own or everybody's, or if ICMP is filtered.

use super::fence::{Holder, PREFIX};
use super::ping::{Pinger, Size};
use crate::store::{Store, prefix_end};
use crate::ticks::until_tick;
use futures::FutureExt as _;
use futures::future::{BoxFuture, WeakShared, join_all};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Pings of each host in one comparison.
const PINGS: u32 = 20;
/// So many of them are lost only by chance if 5 % of all packets are, and mostly if 30 % are.
const LOST_MIN: u32 = 7;
/// The pause after a comparison that showed nothing doubles up to this, so that a bad network gets little further load.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Candidates of all elections that are read.
const CANDIDATES_MAX: i64 = 1000;

/// Shared by all campaigns of one process, whose leaders are mostly on one host.
#[derive(Default)]
pub struct PacketLoss {
    watches: Mutex<HashMap<IpAddr, WeakShared<BoxFuture<'static, ()>>>>,
}

/// The lost pings of one comparison.
#[derive(Debug)]
struct Comparison {
    leader: u32,
    leader_small: u32,
    others: Vec<u32>,
}

impl Comparison {
    /// A host that answers no ping at all is dead, which its lease shows, or filters them.
    fn blames_leader(&self) -> bool {
        self.leader >= LOST_MIN && self.leader_small < PINGS && self.others.contains(&0)
    }
}

impl PacketLoss {
    /// Returns once the leader's host is to blame. `own` is this API server's host.
    pub(super) async fn wait(&self, store: &Arc<Store>, leader: IpAddr, own: IpAddr) {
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

async fn watch_host(store: Arc<Store>, leader: IpAddr, own: IpAddr) {
    let pinger = match Pinger::connect(leader) {
        Ok(pinger) => pinger,
        Err(error) => {
            tracing::info!(%leader, %error, "failed to ping the leader's host; its packet loss will not be noticed");
            return std::future::pending().await;
        }
    };

    let mut pause = PING_INTERVAL;
    loop {
        sleep(until_tick(pause)).await;
        if pinger.count_lost(Size::Full, 1).await == 0 {
            pause = PING_INTERVAL;
            continue;
        }

        if let Some(comparison) = compare(&store, leader, own).await
            && comparison.blames_leader()
        {
            tracing::warn!(
                %leader,
                lost = comparison.leader,
                of = PINGS,
                "the leader's host loses large packets, and another master's does not; check its network and MTU"
            );
            return;
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// `None` without a third host, or if the candidates cannot be read.
async fn compare(store: &Store, leader: IpAddr, own: IpAddr) -> Option<Comparison> {
    let page = store.list(PREFIX.as_bytes(), &prefix_end(PREFIX.as_bytes()), CANDIDATES_MAX, 0).await.ok()?;
    let hosts = page.kvs.iter().filter_map(Holder::of).map(|holder| holder.server.ip());
    let others: BTreeSet<_> = hosts.filter(|host| ![leader, own].contains(host)).collect();
    if others.is_empty() {
        return None;
    }

    let count_lost = async |host, size| Some(Pinger::connect(host).ok()?.count_lost(size, PINGS).await);
    let (full, small, others) = tokio::join!(
        count_lost(leader, Size::Full),
        count_lost(leader, Size::Small),
        join_all(others.into_iter().map(|host| count_lost(host, Size::Full))),
    );
    Some(Comparison { leader: full?, leader_small: small?, others: others.into_iter().flatten().collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blames_leader(leader: u32, leader_small: u32, others: &[u32]) -> bool {
        Comparison { leader, leader_small, others: others.to_vec() }.blames_leader()
    }

    #[test]
    fn the_leader_is_blamed_only_for_loss_that_another_host_does_not_have() {
        assert!(blames_leader(20, 0, &[0]), "a wrong MTU");
        assert!(blames_leader(10, 9, &[20, 0]), "a bad cable, and a further master that is down");

        assert!(!blames_leader(3, 2, &[0]), "little loss");
        assert!(!blames_leader(20, 0, &[20]), "the candidate's own MTU, or everybody's");
        assert!(!blames_leader(10, 9, &[1]), "loss everywhere");
        assert!(!blames_leader(20, 20, &[0]), "a firewall");
    }
}
