//! A schedule of long faults, one at a time, each of which leaves a healthy, connected majority. Most strike all members at once.
//! The random schedule cannot judge availability: its faults overlap, and end before any bound does.

use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;
use xebec_store_core::{Command, Revision};

use super::World;
use crate::{
    checks::{
        Violation,
        availability::{self, Phase},
    },
    disk::DiskSpeed,
    machine::{HEALTHY, Machine},
    network::Weather,
};

/// Twice the bound on a gap between writes.
const PHASE_MILLIS: u64 = 20_000;
const PROBE_INTERVAL_MILLIS: u64 = 500;
/// The period of a cgroup's CPU quota.
const THROTTLE_PERIOD_MILLIS: u64 = 100;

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

/// What happens to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderFault {
    None,
    /// It reaches no member.
    Isolated,
    /// It reaches one member, and of five another is cut off from all.
    ReachesOne,
}

impl World {
    /// Runs phases for at least `millis`, and checks the availability during them.
    pub(super) fn run_sustained_faults(&mut self, millis: u64, members: usize) -> Result<Option<Violation>> {
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let mut phases = Vec::new();

        while self.now < millis {
            // The leader is struck under conditions that the members have had time to measure.
            let slowness = self.draw_slowness();
            let fault = *self.rng.pick(&[LeaderFault::Isolated, LeaderFault::ReachesOne]);
            self.slow_down(slowness);

            for fault in [LeaderFault::None, fault] {
                let name = format!("slowness {slowness:?}, leader fault {fault:?}");
                self.trace.note(self.now * 1_000, format_args!("FAULT {name}"));
                self.faults.count += 1;
                self.strike_leader(fault, members);

                let began_millis = self.now;
                let elections_before = self.checks.elections;
                if let Some(violation) = self.run_phase(slowness, &acknowledged)? {
                    return Ok(Some(violation));
                }
                // One election may follow the change of conditions, or found the cluster.
                let elections = self.checks.elections - elections_before;
                phases.push(Phase { name, began_millis, ended_millis: self.now, elections, elections_max: 1 });
            }
            self.network.heal();
        }

        Ok(availability::check(&phases, &acknowledged.lock()).err())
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

    fn strike_leader(&mut self, fault: LeaderFault, members: usize) {
        let leads = |machine: &Machine| machine.member().is_some_and(|member| member.leads());
        let Some(leader) = self.machines.iter().position(leads) else { return };
        let mut followers: Vec<_> = (0..members).filter(|id| *id != leader).collect();
        self.rng.shuffle(&mut followers);

        let cut = |one: usize, others: &[usize]| {
            for other in others.iter().filter(|other| **other != one) {
                self.network.set_cut(one, *other, true);
                self.network.set_cut(*other, one, true);
            }
        };
        match fault {
            LeaderFault::None => {}
            LeaderFault::Isolated => cut(leader, &followers),
            LeaderFault::ReachesOne => {
                cut(leader, &followers[1..]);
                if members >= 5 {
                    cut(followers[1], &followers);
                }
            }
        }
    }

    fn run_phase(&mut self, slowness: Slowness, acknowledged: &Arc<Mutex<Vec<u64>>>) -> Result<Option<Violation>> {
        for _ in 0..PHASE_MILLIS {
            if let Slowness::Cpu { periods_max } = slowness {
                self.throttle(periods_max);
            }
            if self.now.is_multiple_of(PROBE_INTERVAL_MILLIS) {
                self.probe(acknowledged);
            }
            if let Some(violation) = self.step(true)? {
                return Ok(Some(violation));
            }
        }
        Ok(None)
    }

    fn throttle(&mut self, periods_max: u64) {
        for machine in &mut self.machines {
            if self.now > machine.paused_until_millis + 5 && self.rng.percent(50) {
                let millis = self.rng.within(1, periods_max + 1) * THROTTLE_PERIOD_MILLIS;
                machine.pause(self.now, millis, true);
                self.faults.jumps.push(self.now + millis);
            }
        }
    }

    /// Proposes an entry through each member. The clients cannot stand in: all of them may be waiting for one that is cut off.
    fn probe(&self, acknowledged: &Arc<Mutex<Vec<u64>>>) {
        for machine in &self.machines {
            let (Some(member), Some(runtime)) = (machine.member().cloned(), machine.runtime()) else { continue };
            let network = self.network.clone();
            let acknowledged = acknowledged.clone();

            runtime.spawn(async move {
                // It is committed, and then rejected without a trace in the keyspace.
                if member.propose(Command::Compact { revision: Revision(i64::MAX) }).await.is_ok() {
                    acknowledged.lock().push(network.now_millis());
                }
            });
        }
    }
}
