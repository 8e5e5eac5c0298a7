//! Network faults between members; clients can always reach all members.

use std::time::Duration;

use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

use super::{ClusterState, FaultAction, Link};

/// Packet loss of a lossy link, in percent.
const LOSS_PERCENT: std::ops::Range<u32> = 10..50;

/// Milliseconds by which a slow link delays a packet, in the mean.
const SLOW_MILLIS: std::ops::Range<u64> = 10..200;

/// A majority and a minority.
pub(super) fn halves(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let mut members: Vec<usize> = (0..state.members).collect();
    members.shuffle(rng);
    let (minority, majority) = members.split_at(state.members / 2);
    FaultAction::Cut(both_ways(minority, majority))
}

/// The leader and everybody else.
pub(super) fn leader_alone(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let leader = state.leader_or_any(rng);
    FaultAction::Cut(both_ways(&[leader], &others(state, leader)))
}

/// Isolates a random member.
pub(super) fn cut_off(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let member = rng.random_range(0..state.members);
    FaultAction::Cut(both_ways(&[member], &others(state, member)))
}

/// Two sides that hear each other only through one member.
pub(super) fn bridge(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let mut members: Vec<usize> = (0..state.members).collect();
    members.shuffle(rng);
    let between = members.split_off(1.min(state.members));
    let (left, right) = between.split_at(between.len() / 2);
    FaultAction::Cut(both_ways(left, right))
}

/// The leader can send but not receive.
pub(super) fn one_way(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let leader = state.leader_or_any(rng);
    FaultAction::Cut(others(state, leader).into_iter().map(|from| Link { from, to: leader }).collect())
}

/// A follower falls behind, and then comes back in the leader's place: whoever leads next must not be the one without what the
/// others had acknowledged.
pub(super) fn left_behind(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let leader = state.leader_or_any(rng);
    let mut followers = others(state, leader);
    followers.shuffle(rng);
    let behind = followers.first().copied().unwrap_or(leader);
    FaultAction::Turn(both_ways(&[behind], &others(state, behind)), both_ways(&[leader], &others(state, leader)))
}

/// The leader alone, on and off.
pub(super) fn flapping(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    match leader_alone(state, rng) {
        FaultAction::Cut(links) => FaultAction::Flap(links),
        other => other,
    }
}

/// A member's links, both ways.
pub(super) fn lossy(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let member = rng.random_range(0..state.members);
    FaultAction::Lose(both_ways(&[member], &others(state, member)), rng.random_range(LOSS_PERCENT))
}

/// A member's links, both ways.
pub(super) fn slow(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let member = rng.random_range(0..state.members);
    let mean = Duration::from_millis(rng.random_range(SLOW_MILLIS));
    FaultAction::Slow(both_ways(&[member], &others(state, member)), mean)
}

pub(super) fn others(state: ClusterState, member: usize) -> Vec<usize> {
    (0..state.members).filter(|other| *other != member).collect()
}

pub(super) fn both_ways(left: &[usize], right: &[usize]) -> Vec<Link> {
    let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right)));
    pairs.flat_map(|(left, right)| [Link { from: left, to: right }, Link { from: right, to: left }]).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn links(action: FaultAction) -> Vec<Link> {
        match action {
            FaultAction::Cut(mut links) | FaultAction::Flap(mut links) => {
                links.sort_unstable();
                links
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn three_members_are_cut_as_the_name_says() {
        let state = ClusterState::of_store(3, Some(1));
        let rng = &mut StdRng::seed_from_u64(3);
        let link = |from, to| Link { from, to };
        assert_eq!(links(leader_alone(state, rng)), [link(0, 1), link(1, 0), link(1, 2), link(2, 1)]);
        assert_eq!(links(one_way(state, rng)), [link(0, 1), link(2, 1)]);
        assert_eq!(links(halves(state, rng)).len(), 4);
        assert_eq!(links(cut_off(state, rng)).len(), 4);
        assert_eq!(links(bridge(state, rng)).len(), 2);
        assert_eq!(links(flapping(state, rng)), links(leader_alone(state, rng)));
        let FaultAction::Turn(first, then) = left_behind(state, rng) else { panic!("nobody is left behind") };
        assert_eq!(links(FaultAction::Cut(then)), links(leader_alone(state, rng)));
        assert!(first.iter().all(|link| link.from != link.to) && first.len() == 4);
        assert_ne!(links(FaultAction::Cut(first)), links(leader_alone(state, rng)));
    }
}
