//! The invariants that must hold under any faults.

pub(crate) mod availability;
pub mod leases;
pub mod operations;
pub mod raft;
pub mod service;
pub mod space;
pub mod truth;
pub mod watches;

#[cfg(test)]
mod tests;

pub use raft::RaftChecks;
pub use truth::Truth;

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The check that failed.
    pub check: &'static str,
    /// What was seen.
    pub detail: String,
}

impl Violation {
    /// A violation of `check`.
    pub fn new(check: &'static str, detail: impl Into<String>) -> Self {
        Self { check, detail: detail.into() }
    }
}
