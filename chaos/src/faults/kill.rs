//! Kill faults: SIGKILL, then a restart.

use rand::rngs::StdRng;

use super::{ClusterState, FaultAction, random_members};

/// A random member.
pub(super) fn one(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    some(state, rng, 1)
}

/// The leader.
pub(super) fn leader(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Kill(vec![state.leader_or_any(rng)])
}

/// The master whose scheduler leads.
pub(super) fn scheduler(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Kill(vec![state.scheduler.unwrap_or_else(|| state.leader_or_any(rng))])
}

/// The master whose controllers lead.
pub(super) fn controllers(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Kill(vec![state.controllers.unwrap_or_else(|| state.leader_or_any(rng))])
}

/// The largest minority.
pub(super) fn minority(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    some(state, rng, (state.members.saturating_sub(1) / 2).max(1))
}

/// The smallest majority.
pub(super) fn majority(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    some(state, rng, state.members / 2 + 1)
}

/// All members.
pub(super) fn all(state: ClusterState, _: &mut StdRng) -> FaultAction {
    FaultAction::Kill((0..state.members).collect())
}

fn some(state: ClusterState, rng: &mut StdRng, count: usize) -> FaultAction {
    FaultAction::Kill(random_members(state, rng, count))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn as_many_die_as_the_name_says() {
        let state = ClusterState::of_store(5, Some(3));
        let rng = &mut StdRng::seed_from_u64(1);
        let deaths = |action| match action {
            FaultAction::Kill(members) => members.len(),
            other => panic!("{other:?}"),
        };
        assert_eq!(deaths(one(state, rng)), 1);
        assert_eq!(deaths(minority(state, rng)), 2);
        assert_eq!(deaths(majority(state, rng)), 3);
        assert_eq!(deaths(all(state, rng)), 5);
        assert_eq!(leader(state, rng), FaultAction::Kill(vec![3]));
    }

    #[test]
    fn a_seed_kills_the_same_again() {
        let state = ClusterState::of_store(3, None);
        assert_eq!(one(state, &mut StdRng::seed_from_u64(9)), one(state, &mut StdRng::seed_from_u64(9)));
    }
}
