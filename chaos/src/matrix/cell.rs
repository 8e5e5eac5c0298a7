//! One cell of a matrix, and its attempts.

use std::fmt;

use anyhow::Result;
use clap::ValueEnum;
use serde::Serialize;
use xebec_chaos_core::matrix::Measurement;

use super::faults::Fault;
use crate::names;

/// A failure may be the machine's, so a cell that fails is measured this many times more.
const REPEATS: usize = 2;

/// The faulty host's role in the store when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    pub(crate) fault: Fault,
    pub(crate) role: Role,
    pub(crate) members: u8,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Attempt {
    pub(crate) xebec: Measurement,
    pub(crate) etcd: Option<Measurement>,
    pub(crate) violations: Vec<String>,
}

pub(crate) struct Outcome {
    pub(crate) cell: Cell,
    pub(crate) attempts: Vec<Attempt>,
}

impl Cell {
    /// Row by row.
    pub(crate) fn all(faults: &[Fault], role: Option<Role>, sizes: &[u8]) -> Vec<Self> {
        let roles = role.as_ref().map_or(Role::value_variants(), std::slice::from_ref);
        let mut cells = Vec::new();
        for &fault in faults {
            for &members in sizes {
                cells.extend(roles.iter().map(|&role| Self { fault, role, members }));
            }
        }
        cells
    }

    pub(crate) fn column(self) -> String {
        format!("{} of {}", names::name(&self.role), self.members)
    }

    /// Measures the cell, and again if it fails. `attempt` gets the number of earlier attempts.
    pub(crate) fn judge(self, mut attempt: impl FnMut(usize) -> Result<Attempt>) -> Result<Outcome> {
        let mut attempts = vec![attempt(0)?];
        if !attempts[0].passes() {
            for number in 1..=REPEATS {
                attempts.push(attempt(number)?);
            }
        }
        Ok(Outcome { cell: self, attempts })
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}, {}", names::name(&self.fault), self.column())
    }
}

impl Attempt {
    fn passes(&self) -> bool {
        self.violations.is_empty()
    }
}

impl Outcome {
    /// By the majority of its attempts.
    pub(crate) fn passes(&self) -> bool {
        2 * self.attempts.iter().filter(|attempt| attempt.passes()).count() > self.attempts.len()
    }

    /// The last attempt that agrees with the verdict.
    pub(crate) fn deciding_attempt(&self) -> &Attempt {
        let agreeing = self.attempts.iter().rfind(|attempt| attempt.passes() == self.passes());
        agreeing.expect("a cell has an attempt, and the verdict is that of most")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict and the number of attempts, if the attempts pass like this.
    fn judged(passes: [bool; 3]) -> (bool, usize) {
        let cell = Cell { fault: Fault::Mtu, role: Role::Leader, members: 3 };
        let attempt = |number: usize| {
            let violations = if passes[number] { Vec::new() } else { vec!["slow".to_owned()] };
            Ok(Attempt { xebec: Measurement { services: Vec::new(), changes: 0 }, etcd: None, violations })
        };

        let outcome = cell.judge(attempt).unwrap();
        assert_eq!(outcome.deciding_attempt().passes(), outcome.passes());
        (outcome.passes(), outcome.attempts.len())
    }

    #[test]
    fn a_failed_cell_passes_only_if_both_repeats_do() {
        assert_eq!(judged([true, false, false]), (true, 1));
        assert_eq!(judged([false, true, true]), (true, 3));
        assert_eq!(judged([false, false, true]), (false, 3));
        assert_eq!(judged([false, true, false]), (false, 3));
    }
}
