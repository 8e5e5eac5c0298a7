//! Pause faults: a member is stopped with SIGSTOP and resumed with SIGCONT.

use rand::{RngExt as _, rngs::StdRng};

use super::{ClusterState, FaultAction};

/// The leader.
pub(super) fn leader(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Pause(vec![state.leader_or_any(rng)])
}

/// The master whose scheduler leads.
pub(super) fn scheduler(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Pause(vec![state.scheduler.unwrap_or_else(|| state.leader_or_any(rng))])
}

/// The master whose controllers lead.
pub(super) fn controllers(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Pause(vec![state.controllers.unwrap_or_else(|| state.leader_or_any(rng))])
}

/// A random member.
pub(super) fn one(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Pause(vec![rng.random_range(0..state.members)])
}

/// All members.
pub(super) fn all(state: ClusterState, _: &mut StdRng) -> FaultAction {
    FaultAction::Pause((0..state.members).collect())
}
