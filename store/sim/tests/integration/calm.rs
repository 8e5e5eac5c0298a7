//! A cluster that a test drives step by step.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tempfile::TempDir;
use xebec_store_core::{Command, Put};
use xebec_store_rng::SeededRng;
use xebec_store_sim::{entropy, machine::Machine, network::Network, trace::Trace};

/// Members on a fault-free network, without clients.
pub struct Calm {
    pub now: u64,
    pub network: Network,
    pub machines: Vec<Machine>,
    _directory: TempDir,
}

impl Calm {
    pub fn begin() -> Calm {
        Calm::of(3)
    }

    /// Members with an established leader. The thread must not have drawn any randomness before.
    pub fn of(members: usize) -> Calm {
        entropy::seed_this_thread(1);
        let directory = tempfile::tempdir().unwrap();
        let mut rng = SeededRng::new(1);
        let network = Network::new(members, rng.split(), Trace::new(false, false));
        let mut machine = |id| Machine::new(id, members, members, directory.path(), network.clone(), rng.split());
        let machines = (0..members).map(&mut machine).collect();
        let mut calm = Calm { now: 0, network: network.clone(), machines, _directory: directory };
        for machine in &mut calm.machines {
            machine.start().unwrap();
        }
        calm.until("all are up", |machines| machines.iter().all(|machine| machine.member().is_some()));
        calm.until("a leader", |machines| Calm::leader(machines).is_some());
        calm.pass(2_000);
        calm
    }

    /// Starts a write through a member; the result is set when it completes.
    pub fn write(&self, id: usize) -> Arc<AtomicBool> {
        self.propose(id, Command::Put(Put { key: "key".into(), value: "value".into(), ..Put::default() }))
    }

    pub fn propose(&self, id: usize, command: Command) -> Arc<AtomicBool> {
        let acknowledged = Arc::new(AtomicBool::new(false));
        let noted = acknowledged.clone();
        let member = self.machines[id].member().unwrap().clone();
        self.machines[id].runtime().unwrap().spawn(async move {
            let outcome = member.propose(command).await;
            noted.store(matches!(outcome, Ok(Ok(_))), Ordering::Relaxed);
        });
        acknowledged
    }

    /// Advances until a condition holds, and returns the elapsed simulated milliseconds.
    pub fn until(&mut self, what: &str, is_true: impl Fn(&[Machine]) -> bool) -> u64 {
        let since = self.now;
        while !is_true(&self.machines) {
            assert!(self.now < since + 60_000, "{what}");
            self.pass(1);
        }
        self.now - since
    }

    pub fn pass(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now += 1;
            self.network.advance(self.now * 1_000);
            for machine in &mut self.machines {
                machine.advance(self.now);
            }
        }
    }

    /// The leader that all running members agree on.
    pub fn leader(machines: &[Machine]) -> Option<usize> {
        let leader = machines.iter().position(|machine| machine.member().is_some_and(|member| member.leads()))?;
        let id = machines[leader].member()?.id();
        let agree = |machine: &Machine| machine.member().is_none_or(|member| *member.leaders().borrow() == Some(id));
        machines.iter().all(agree).then_some(leader)
    }
}
