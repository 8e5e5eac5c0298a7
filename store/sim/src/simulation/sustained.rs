//! A schedule of long faults, one at a time, each of which leaves a healthy, connected majority. Most strike all members at once.
//! The random schedule cannot judge availability: its faults overlap, and end before any bound does.

use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;
use xebec_store_core::{Command, LeaseId, Put};

use super::{Plan, Schedule, World};
use crate::{
    checks::{
        Violation,
        availability::{self, Phase, Write},
    },
    disk::DiskSpeed,
    faults::half_alive::{HalfAlive, IllMember, PACKET_BYTES_MAX},
    machine::{HEALTHY, Machine},
    network::{HostId, Weather},
};

/// Twice the bound on a gap between writes.
const PHASE_MILLIS: u64 = 20_000;
const PROBE_INTERVAL_MILLIS: u64 = 500;
/// The period of a cgroup's CPU quota.
const THROTTLE_PERIOD_MILLIS: u64 = 100;
/// How often a half-alive member is the leader.
const ILL_LEADER_PERCENT: u64 = 75;

type Writes = Arc<Mutex<Vec<Write>>>;

/// What is slow on all members.
#[derive(Clone, Copy, Debug)]
enum Slowness {
    None,
    Syncs {
        millis: u64,
    },
    RoundTrips {
        millis: u64,
    },
    /// A member runs for a few milliseconds, and then not for up to so many periods.
    Cpu {
        periods_max: u64,
    },
}

/// What happens to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// The leader reaches no member.
    Isolated,
    /// The leader reaches one member, and of five another is cut off from all.
    ReachesOne,
    IllLeader(HalfAlive),
    IllFollower(HalfAlive),
}

/// The members under a fault.
struct Struck {
    /// Those that must serve.
    healthy: Vec<HostId>,
    ill: Option<IllMember>,
}

impl World {
    /// Runs phases for at least the plan's time, and checks the availability during them.
    pub(super) fn run_sustained_faults(&mut self, plan: &Plan, schedule: Schedule) -> Result<Option<Violation>> {
        let writes = Writes::default();
        let mut phases = Vec::new();

        while self.now < plan.millis {
            // A member is struck under conditions that all have had time to measure.
            let slowness = self.draw_slowness();
            let fault = self.draw_fault(schedule, plan.seed as usize + phases.len() / 2);
            self.slow_down(slowness);

            for fault in [Fault::None, fault] {
                let name = format!("slowness {slowness:?}, fault {fault:?}");
                self.trace.note(self.now * 1_000, format_args!("FAULT {name}"));
                self.faults.count += 1;
                let Struck { healthy, ill } = self.strike(fault, plan.members);

                let began_millis = self.now;
                let elections_before = self.checks.elections;
                if let Some(violation) = self.run_phase(slowness, ill, &writes)? {
                    return Ok(Some(violation));
                }

                phases.push(Phase {
                    name,
                    began_millis,
                    ended_millis: self.now,
                    elections: self.checks.elections - elections_before,
                    // One election may follow the change of conditions, or found the cluster.
                    elections_max: u64::from(!matches!(fault, Fault::IllFollower(_))),
                    healthy,
                    are_all_slow: !matches!(slowness, Slowness::None),
                });
            }
            self.network.heal();
        }

        Ok(availability::check(&phases, &writes.lock()).err())
    }

    /// The half-alive faults take turns, so that six seeds in a row have them all.
    fn draw_fault(&mut self, schedule: Schedule, turn: usize) -> Fault {
        if schedule != Schedule::HalfAlive {
            return *self.rng.pick(&[Fault::Isolated, Fault::ReachesOne]);
        }
        let fault = HalfAlive::ALL[turn % HalfAlive::ALL.len()];
        if self.rng.percent(ILL_LEADER_PERCENT) { Fault::IllLeader(fault) } else { Fault::IllFollower(fault) }
    }

    fn draw_slowness(&mut self) -> Slowness {
        match self.rng.below(4) {
            0 => Slowness::None,
            1 => Slowness::Syncs { millis: self.rng.within(100, 500) },
            2 => Slowness::RoundTrips { millis: self.rng.within(100, 300) },
            _ => Slowness::Cpu { periods_max: self.rng.within(1, 5) },
        }
    }

    fn slow_down(&mut self, slowness: Slowness) {
        let mut speed = HEALTHY;
        let mut weather = Weather::FAIR;
        match slowness {
            Slowness::Syncs { millis } => {
                speed = DiskSpeed { sync_micros_min: millis * 900, sync_micros_max: millis * 1_000 };
            }
            Slowness::RoundTrips { millis } => {
                weather.latency_micros_min = millis * 450;
                weather.latency_micros_max = millis * 500;
            }
            Slowness::None | Slowness::Cpu { .. } => {}
        }

        self.network.set_weather(weather);
        for machine in &self.machines {
            machine.disk.set_speed(speed);
        }
    }

    fn strike(&mut self, fault: Fault, members: usize) -> Struck {
        let all_but = |struck: &[HostId]| (0..members).filter(|id| !struck.contains(id)).collect();
        let leads = |machine: &Machine| machine.member().is_some_and(|member| member.leads());
        let Some(leader) = self.machines.iter().position(leads) else {
            return Struck { healthy: all_but(&[]), ill: None };
        };
        let mut followers: Vec<HostId> = all_but(&[leader]);
        self.rng.shuffle(&mut followers);

        let cut = |one: HostId, others: &[HostId]| {
            for other in others.iter().filter(|other| **other != one) {
                self.network.set_cut(one, *other, true);
                self.network.set_cut(*other, one, true);
            }
        };
        let inject = |fault: HalfAlive, host: HostId| Struck {
            healthy: all_but(&[host]),
            ill: Some(fault.inject(host, &self.machines, &self.network)),
        };
        match fault {
            Fault::None => Struck { healthy: all_but(&[]), ill: None },
            Fault::Isolated => {
                cut(leader, &followers);
                Struck { healthy: followers, ill: None }
            }
            Fault::ReachesOne if members >= 5 => {
                cut(leader, &followers[1..]);
                cut(followers[1], &followers);
                Struck { healthy: all_but(&[leader, followers[1]]), ill: None }
            }
            Fault::ReachesOne => {
                cut(leader, &followers[1..]);
                Struck { healthy: all_but(&followers[1..]), ill: None }
            }
            Fault::IllLeader(fault) => inject(fault, leader),
            Fault::IllFollower(fault) => inject(fault, followers[0]),
        }
    }

    fn run_phase(
        &mut self,
        slowness: Slowness,
        mut ill: Option<IllMember>,
        writes: &Writes,
    ) -> Result<Option<Violation>> {
        // The simulated log's segments are tiny, so on slow disks large entries would cost many more syncs.
        let is_large = ill.as_ref().is_some_and(|ill| ill.fault == HalfAlive::LargePacketsLost);

        for _ in 0..PHASE_MILLIS {
            if let Some(ill) = &mut ill {
                self.faults.jumps.extend(ill.advance(self.now, &mut self.machines));
            }
            if let Slowness::Cpu { periods_max } = slowness {
                self.throttle(periods_max, ill.as_ref().map(|ill| ill.host));
            }
            if self.now.is_multiple_of(PROBE_INTERVAL_MILLIS) {
                self.probe(if is_large { PACKET_BYTES_MAX } else { 0 }, writes);
            }
            if let Some(violation) = self.step(true)? {
                return Ok(Some(violation));
            }
        }
        Ok(None)
    }

    /// Spares an `ill` member, whose own stalls would never be due otherwise.
    fn throttle(&mut self, periods_max: u64, ill: Option<HostId>) {
        for machine in self.machines.iter_mut().filter(|machine| Some(machine.id) != ill) {
            if self.now > machine.paused_until_millis + 5 && self.rng.percent(50) {
                let millis = self.rng.within(1, periods_max + 1) * THROTTLE_PERIOD_MILLIS;
                machine.pause(self.now, millis, true);
                self.faults.jumps.push(self.now + millis);
            }
        }
    }

    /// Proposes an entry through each member. The clients cannot stand in: all of them may be waiting for one that is cut off.
    fn probe(&self, value_bytes: usize, writes: &Writes) {
        for machine in &self.machines {
            let (Some(member), Some(runtime)) = (machine.member().cloned(), machine.runtime()) else { continue };
            let network = self.network.clone();
            let writes = writes.clone();
            let id = machine.id;
            let began_millis = self.now;

            // It is committed, and then rejected without a trace in the keyspace, since no client grants this lease.
            let value = vec![0; value_bytes].into();
            let put = Put { key: "probe".into(), value, lease: LeaseId(1), ..Put::default() };
            runtime.spawn(async move {
                if member.propose(Command::Put(put)).await.is_ok() {
                    writes.lock().push(Write { member: id, began_millis, ended_millis: network.now_millis() });
                }
            });
        }
    }
}
