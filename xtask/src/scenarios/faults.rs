//! Seeded faults of one master at a time.

use std::{
    fmt,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::Result;
use clap::Args;
use xebec_machine::shell;

use crate::lifecycle::hosts::{CLIENT_NAMESPACE, Host};

/// Long enough for the store and the control loops to elect other leaders.
const FAULT_TIME: Duration = Duration::from_secs(5);

#[derive(Args)]
pub struct FaultFlags {
    /// Random seed for the faults [default: random, printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Inject no faults; then each command must succeed at its first attempt
    #[arg(long, conflicts_with = "seed")]
    no_faults: bool,
}

/// The faults of a run. The number is the state of SplitMix64; `None` with `--no-faults`.
pub struct Faults(Option<u64>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// All of the master's processes are killed, and it is started again.
    Kill,
    /// The master's host is cut off from all others.
    Partition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    kind: Kind,
    victim: usize,
    delay: Duration,
}

impl Faults {
    pub fn new(flags: &FaultFlags) -> Self {
        if flags.no_faults {
            return Self(None);
        }

        let seed = flags.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
        println!("faults of --seed {seed}");
        Self(Some(seed))
    }

    /// A fault of one of so many `masters`, which begins within `window`.
    pub fn draw(&mut self, masters: usize, window: Duration) -> Option<Fault> {
        let kind = if self.below(2)? == 0 { Kind::Kill } else { Kind::Partition };
        let victim = self.below(masters as u64)? as usize;
        let delay = Duration::from_millis(self.below(window.as_millis() as u64 + 1)?);
        Some(Fault { kind, victim, delay })
    }

    fn below(&mut self, bound: u64) -> Option<u64> {
        let state = self.0.as_mut()?;
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);

        let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Some((mixed ^ (mixed >> 31)) % bound)
    }
}

impl Fault {
    /// Returns when the fault has ended. The master may not be ready yet.
    pub fn inject_and_heal(self, masters: &[Arc<Host>]) -> Result<()> {
        let victim = &masters[self.victim];
        thread::sleep(self.delay);

        match self.kind {
            Kind::Kill => victim.kill_service("master")?,
            Kind::Partition => set_bridge(victim, &["nomaster"])?,
        }
        thread::sleep(FAULT_TIME);

        match self.kind {
            Kind::Kill => victim.start_service("master"),
            Kind::Partition => set_bridge(victim, &["master", "br0"]),
        }
    }
}

fn set_bridge(host: &Host, setting: &[&str]) -> Result<()> {
    let mut args = vec!["-n", CLIENT_NAMESPACE, "link", "set", host.name.as_str()];
    args.extend(setting);
    shell::run("ip", &args).map(drop)
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            Kind::Kill => "killed",
            Kind::Partition => "cut off",
        };
        write!(out, "m{} is {what} after {:.1?}", self.victim + 1, self.delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(2);

    fn drawn(seed: Option<u64>) -> Vec<Fault> {
        let mut faults = Faults(seed);
        (0..200).filter_map(|_| faults.draw(3, WINDOW)).collect()
    }

    #[test]
    fn a_seed_repeats_its_faults_and_they_reach_every_master_in_both_ways() {
        let faults = drawn(Some(1));
        assert_eq!(faults, drawn(Some(1)));
        assert_ne!(faults, drawn(Some(2)));
        assert!(faults.iter().all(|fault| fault.victim < 3 && fault.delay <= WINDOW));

        for victim in 0..3 {
            for kind in [Kind::Kill, Kind::Partition] {
                assert!(faults.iter().any(|fault| fault.victim == victim && fault.kind == kind));
            }
        }
        assert!(drawn(None).is_empty());
    }
}
