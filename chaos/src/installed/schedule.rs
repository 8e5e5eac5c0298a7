//! The rounds that a seed gives.

use std::{fmt, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use super::{faults::Fault, operations::Operation};
use crate::names::name;

#[derive(Debug, PartialEq, Eq)]
pub struct Round {
    pub operation: Operation,
    /// The hosts, beginning with the one on which the command runs.
    pub hosts: [usize; 3],
    pub fault: Fault,
    pub victim: usize,
    /// Time from the command's start to the fault; `None` if the fault comes first.
    pub delay: Option<Duration>,
}

/// Endless. Every operation comes once before any comes again.
pub fn rounds(seed: u64, operations: Vec<Operation>, faults: Vec<Fault>) -> impl Iterator<Item = Round> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut remaining = Vec::new();

    std::iter::from_fn(move || {
        if remaining.is_empty() {
            remaining.clone_from(&operations);
            remaining.shuffle(&mut rng);
        }
        let operation = remaining.pop()?;
        let mut hosts = [0, 1, 2];
        hosts.shuffle(&mut rng);

        let fault = if operation.is_mistake() { Fault::None } else { faults[rng.random_range(0..faults.len())] };
        let victim = if operation.is_restore() || fault.only_kills_the_command() {
            hosts[0]
        } else {
            rng.random_range(0..hosts.len())
        };
        let is_during = fault.only_kills_the_command() || rng.random_ratio(3, 4);
        let delay = is_during.then(|| operation.usual_time().mul_f64(rng.random_range(0.0..1.0)));
        Some(Round { operation, hosts, fault, victim, delay })
    })
}

impl fmt::Display for Round {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} on m{}", name(&self.operation), self.hosts[0] + 1)?;
        if self.fault == Fault::None {
            return Ok(());
        }
        let when = self.delay.map_or("before it".to_owned(), |delay| format!("after {delay:.1?}"));
        write!(out, ", {} (m{}) {when}", name(&self.fault), self.victim + 1)
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn a_seed_repeats_its_rounds_and_draws_every_operation() {
        let all = Operation::value_variants();
        let draw =
            |seed| rounds(seed, all.to_vec(), Fault::value_variants().to_vec()).take(all.len()).collect::<Vec<_>>();
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        assert!(all.iter().all(|operation| draw(1).iter().any(|round| round.operation == *operation)));
    }
}
