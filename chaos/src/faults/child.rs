//! Faults of one of a master's child processes, while the supervisor and the other two run on.

use std::{fmt, time::Duration};

use anyhow::Result;
use nix::sys::signal::Signal;
use rand::{RngExt as _, rngs::StdRng};
use xebec_machine::process::{send, wait_for};

use super::{ClusterState, FaultAction, Limit};
use crate::stores::Member;

/// Longer than the supervisor's longest back-off.
const RESTART_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ChildFault {
    child: &'static str,
    /// SIGKILL, which the supervisor heals, or SIGSTOP.
    signal: Signal,
}

pub(super) fn kill(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    plan(Signal::SIGKILL, state, rng)
}

pub(super) fn pause(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    plan(Signal::SIGSTOP, state, rng)
}

/// A random child, on the master where a leadership depends on it.
fn plan(signal: Signal, state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let children = [("store", state.leader), ("apiserver", state.scheduler), ("control-loops", state.controllers)];
    let (child, leader) = children[rng.random_range(0..children.len())];
    let member = leader.unwrap_or_else(|| rng.random_range(0..state.members));
    FaultAction::Limit(Limit::of_child(member, ChildFault { child, signal }))
}

impl ChildFault {
    pub(super) fn inject(&self, member: &Member) -> Result<()> {
        send(self.running(member)?, self.signal)
    }

    /// Fails if the supervisor has not restarted a killed child.
    pub(super) fn heal(&self, member: &Member) -> Result<()> {
        send(self.running(member)?, Signal::SIGCONT)
    }

    fn running(&self, member: &Member) -> Result<i32> {
        let condition = format!("the {} of {} to run", self.child, member.name());
        wait_for(RESTART_MAX, &condition, || Ok(member.slot.child(self.child)))
    }
}

impl fmt::Display for ChildFault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.child)
    }
}
