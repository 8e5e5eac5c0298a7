//! Disks that lose power, are slow, are full, or fail.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::Signal;
use rand::{RngExt as _, rngs::StdRng};
use xebec_chaos_disk::{Conditions, Loss};

use super::{ClusterState, FaultAction, names, random_members};
use crate::stores::Hosts;

/// A disk is slowed by so many milliseconds a sync; each sync takes up to twice as long.
const SLOW_MILLIS: std::ops::Range<u64> = 20..200;
/// A disk that hangs: nothing is saved until it is healed.
const HANG: Duration = Duration::from_secs(3_600);

/// Power loss: members are killed, and their disks discard unsynced writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PowerLoss {
    /// Indexes of the members.
    pub members: Vec<usize>,
    /// With a seed, the last unsynced writes are torn.
    pub torn: Option<u64>,
}

/// A disk fault on running members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskTrouble {
    /// Indexes of the members.
    pub members: Vec<usize>,
    /// The disks' behaviour.
    pub conditions: Conditions,
    /// How the members reacted, for the history.
    pub outcome: String,
}

/// Power loss of a random member.
pub(super) fn power_loss(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::PowerLoss(PowerLoss { members: random_members(state, rng, 1), torn: None })
}

/// Power loss of all members: every acknowledged write must have been synced.
pub(super) fn power_loss_all(state: ClusterState, _: &mut StdRng) -> FaultAction {
    FaultAction::PowerLoss(PowerLoss { members: (0..state.members).collect(), torn: None })
}

/// Any number of members, in the middle of a write.
pub(super) fn torn_writes(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let count = rng.random_range(1..=state.members);
    FaultAction::PowerLoss(PowerLoss { members: random_members(state, rng, count), torn: Some(rng.random()) })
}

/// A slow disk on the leader.
pub(super) fn slow(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let sync_delay = Duration::from_millis(rng.random_range(SLOW_MILLIS));
    trouble(
        vec![state.leader_or_any(rng)],
        Conditions { sync_delay, write_delay: Duration::ZERO, ..Conditions::default() },
    )
}

/// A hanging disk on the leader: another member must take over.
pub(super) fn hang(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    trouble(vec![state.leader_or_any(rng)], Conditions { sync_delay: HANG, ..Conditions::default() })
}

/// A full disk on one member, or on all.
pub(super) fn full(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let count = [1, state.members][rng.random_range(0..2)];
    trouble(random_members(state, rng, count), Conditions { full: true, ..Conditions::default() })
}

/// Failing fsyncs on the leader: data is lost, so it must stop.
pub(super) fn failing(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    trouble(vec![state.leader_or_any(rng)], Conditions { sync_fails: true, ..Conditions::default() })
}

fn trouble(members: Vec<usize>, conditions: Conditions) -> FaultAction {
    FaultAction::Disk(DiskTrouble { members, conditions, outcome: String::new() })
}

impl PowerLoss {
    pub(super) fn inject(&self, hosts: &Hosts) -> Result<()> {
        // Signal all first, so that they do not observe each other's failures one by one.
        for member in &self.members {
            hosts.member(*member).signal(Signal::SIGKILL)?;
        }
        let loss = self.torn.map_or(Loss::Unsynced, |seed| Loss::Torn { seed });
        self.members.iter().try_for_each(|member| hosts.member(*member).lose_power(loss))
    }

    pub(super) fn heal(&self, hosts: &Hosts) -> Result<()> {
        self.members.iter().try_for_each(|member| hosts.member(*member).start())
    }
}

impl DiskTrouble {
    pub(super) fn inject(&self, hosts: &Hosts) -> Result<()> {
        for member in &self.members {
            hosts.member(*member).remember_store();
            hosts.member(*member).disk()?.set(self.conditions);
        }
        Ok(())
    }

    /// A member that has stopped is started again; one whose syncs failed must have stopped.
    pub(super) fn heal(&mut self, hosts: &Hosts) -> Result<()> {
        for member in self.members.clone() {
            self.heal_one(hosts, member)?;
        }
        Ok(())
    }

    fn heal_one(&mut self, hosts: &Hosts, index: usize) -> Result<()> {
        let member = hosts.member(index);
        let disk = member.disk()?;
        let failures = disk.take_failures();
        let runs = member.surviving_store().is_some();
        disk.set(Conditions::default());

        let what = if self.conditions.sync_fails { "syncs" } else { "requests" };
        if failures > 0 {
            let became = if runs { "went on" } else { "stopped" };
            self.outcome += &format!(", {} {became} after {failures} failed {what}", member.name());
        } else if !runs {
            self.outcome += &format!(", {} stopped", member.name());
        }

        if self.conditions.sync_fails {
            // Only a restart from the disk shows what the failed fsyncs lost.
            member.kill()?;
            member.lose_power(Loss::Unsynced).context("after failed syncs")?;
        } else if !runs {
            // A master whose store could not start again may be about to exit.
            member.kill()?;
        }
        member.start()?;

        if self.conditions.sync_fails && runs && failures > 0 {
            bail!("{} went on after {failures} failed syncs", member.name());
        }
        Ok(())
    }
}

impl std::fmt::Display for PowerLoss {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}", names(&self.members))
    }
}

impl std::fmt::Display for DiskTrouble {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}", names(&self.members))?;
        let delay = self.conditions.sync_delay;
        if !delay.is_zero() && delay < HANG {
            write!(out, " by {} ms", delay.as_millis())?;
        }
        write!(out, "{}", self.outcome)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn disks_fail_where_it_hurts() {
        let state = ClusterState::of_store(3, Some(2));
        let rng = &mut StdRng::seed_from_u64(4);
        assert_eq!(hang(state, rng).to_string(), "m3");
        assert_eq!(failing(state, rng).to_string(), "m3");
        assert_eq!(power_loss_all(state, rng).to_string(), "m1 m2 m3");
        for _ in 0..20 {
            let FaultAction::Disk(trouble) = full(state, rng) else { panic!("not the disk") };
            assert!([1, 3].contains(&trouble.members.len()));
            let FaultAction::PowerLoss(loss) = torn_writes(state, rng) else { panic!("not the power") };
            assert!((1..=3).contains(&loss.members.len()) && loss.torn.is_some());
        }
    }
}
