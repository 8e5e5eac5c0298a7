//! Partial partitions of five or more members: some links are cut, and no member is isolated.

use std::fmt;

use anyhow::Result;
use rand::{rngs::StdRng, seq::SliceRandom as _};

use super::{
    ClusterState, FaultAction, Injection,
    partition::{both_ways, others},
};
use crate::stores::Hosts;

/// Members that are down, and a partition of the others.
pub(crate) struct Partial {
    down: FaultAction,
    cut: FaultAction,
}

/// The smallest majority, of followers, is connected. The leader reaches only one of them, and the other followers are down.
/// The leader can commit nothing, but its heartbeats may keep that follower from voting (databendlabs/openraft#2080).
pub(super) fn leader(state: ClusterState, rng: &mut StdRng) -> Injection {
    let leader = state.leader_or_any(rng);
    let mut followers = others(state, leader);
    followers.shuffle(rng);

    let (majority, down) = followers.split_at(state.members / 2 + 1);
    let cut = FaultAction::Cut(both_ways(&[leader], &majority[1..]));
    Injection::Partial(Partial { down: FaultAction::Kill(down.to_vec()), cut })
}

/// The members stand in a ring, and each reaches just enough neighbours for a majority: Jepsen's `majorities-ring`.
pub(super) fn ring(state: ClusterState, rng: &mut StdRng) -> Injection {
    let count = state.members;
    let mut ring: Vec<usize> = (0..count).collect();
    ring.shuffle(rng);

    let reach = (count / 2).div_ceil(2);
    let mut links = Vec::new();
    for (position, member) in ring.iter().enumerate() {
        let distant = (position + reach + 1..count).filter(|other| count - (other - position) > reach);
        links.extend(both_ways(&[*member], &distant.map(|other| ring[other]).collect::<Vec<_>>()));
    }
    Injection::Action(FaultAction::Cut(links))
}

impl Partial {
    pub(super) async fn inject(&mut self, hosts: &Hosts) -> Result<()> {
        self.down.inject(hosts).await?;
        self.cut.inject(hosts).await
    }

    pub(super) async fn heal(&mut self, hosts: &Hosts) -> Result<()> {
        self.cut.heal(hosts).await?;
        self.down.heal(hosts).await
    }
}

impl fmt::Display for Partial {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} down, {}", self.down, self.cut)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn the_leader_of_five_keeps_one_of_three_connected_followers() {
        let planned = leader(ClusterState::of_store(5, Some(2)), &mut StdRng::seed_from_u64(1));
        let Injection::Partial(Partial { down: FaultAction::Kill(down), cut: FaultAction::Cut(links) }) = planned
        else {
            panic!("{planned}")
        };

        assert_eq!((down.len(), links.len()), (1, 4));
        assert!(links.iter().all(|link| [link.from, link.to].contains(&2) && link.to != down[0]));
    }

    #[test]
    fn each_member_of_a_ring_reaches_a_majority_but_not_all() {
        for (members, unreached) in [(5, 2), (6, 1), (7, 2)] {
            let planned = ring(ClusterState::of_store(members, None), &mut StdRng::seed_from_u64(1));
            let Injection::Action(FaultAction::Cut(links)) = planned else { panic!("{planned}") };

            for member in 0..members {
                assert_eq!(links.iter().filter(|link| link.from == member).count(), unreached, "of {members}");
            }
        }
    }
}
