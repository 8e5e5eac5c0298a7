//! Slowness of all members at once, as a throttled cloud disk, a link between regions or a busy hypervisor causes it. No
//! member has failed, so the cluster must keep serving.

use std::{fmt, ops::RangeInclusive, time::Duration};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};
use xebec_machine::process::children;

use super::{ClusterState, Injection, names};
use crate::{
    cpu_quota::CpuGroup,
    delay::Latency,
    slowdown::Slowdown,
    stores::{Hosts, Member},
};

const SYNC_MILLIS: RangeInclusive<u64> = 100..=300;
const ROUND_TRIP_MILLIS: RangeInclusive<u64> = 100..=300;
const MEMBER_MILLICORES: RangeInclusive<u32> = 100..=250;
/// A master runs the API server and the control loops beside its member.
const MASTER_MILLICORES: RangeInclusive<u32> = 200..=500;

pub(crate) struct Degraded {
    members: Vec<usize>,
    slowdown: Slowdown,
    /// A member that is down meanwhile.
    killed: Option<usize>,
    groups: Vec<CpuGroup>,
}

pub(super) fn disks(state: ClusterState, rng: &mut StdRng) -> Injection {
    plan(state, slow_syncs(rng))
}

/// A leader that stays needs no vote, and it is votes that wait for the most syncs.
pub(super) fn election(state: ClusterState, rng: &mut StdRng) -> Injection {
    let killed = Some(state.leader_or_any(rng));
    Injection::Degraded(Degraded { killed, ..Degraded::new(state, slow_syncs(rng)) })
}

pub(super) fn links(state: ClusterState, rng: &mut StdRng) -> Injection {
    plan(state, Slowdown::RoundTrip(Duration::from_millis(rng.random_range(ROUND_TRIP_MILLIS))))
}

pub(super) fn cpus(state: ClusterState, rng: &mut StdRng) -> Injection {
    let range = if state.workers == 0 { MEMBER_MILLICORES } else { MASTER_MILLICORES };
    plan(state, Slowdown::Cpu { millicores: rng.random_range(range) })
}

fn plan(state: ClusterState, slowdown: Slowdown) -> Injection {
    Injection::Degraded(Degraded::new(state, slowdown))
}

fn slow_syncs(rng: &mut StdRng) -> Slowdown {
    Slowdown::Syncs(Duration::from_millis(rng.random_range(SYNC_MILLIS)))
}

impl Degraded {
    fn new(state: ClusterState, slowdown: Slowdown) -> Self {
        Self { members: (0..state.members).collect(), slowdown, killed: None, groups: Vec::new() }
    }

    pub(super) fn inject(&mut self, hosts: &Hosts) -> Result<()> {
        for (index, member) in hosts.members().iter().enumerate() {
            match self.slowdown {
                Slowdown::Syncs(delay) => member.disk()?.set_constant_sync_delay(delay),
                Slowdown::RoundTrip(round_trip) => {
                    let others: Vec<usize> = self.members.iter().copied().filter(|other| *other != index).collect();
                    member.delay_from(hosts, &others, Latency::Constant(round_trip / 2))?;
                }
                Slowdown::Cpu { millicores } => self.groups.push(throttle(hosts, member, millicores)?),
            }
        }
        self.killed.map_or(Ok(()), |member| hosts.member(member).kill())
    }

    pub(super) fn heal(&mut self, hosts: &Hosts) -> Result<()> {
        self.groups.clear();
        for member in hosts.members() {
            match self.slowdown {
                Slowdown::Syncs(_) => member.disk()?.set_constant_sync_delay(Duration::ZERO),
                Slowdown::RoundTrip(_) => member.remove_delay(),
                Slowdown::Cpu { .. } => {}
            }
        }
        self.killed.map_or(Ok(()), |member| hosts.member(member).start())
    }
}

fn throttle(hosts: &Hosts, member: &Member, millicores: u32) -> Result<CpuGroup> {
    let group = CpuGroup::create(&format!("{}-{}", hosts.name(), member.name()))?;
    if let Some(pid) = member.pid() {
        // The supervisor first, so that a child that it starts meanwhile is in the group too.
        group.add(pid)?;
        children(pid).into_iter().try_for_each(|child| group.add(child))?;
    }

    group.set_quota(Some(millicores))?;
    Ok(group)
}

impl fmt::Display for Degraded {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.killed {
            Some(member) => write!(out, "{} down, {}", names(&[member]), self.slowdown),
            None => write!(out, "{}, {}", names(&self.members), self.slowdown),
        }
    }
}
