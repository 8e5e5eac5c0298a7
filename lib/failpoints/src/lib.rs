//! Failpoints: known bugs that simulations and chaos runs inject into the store, the API server and the controllers,
//! to test the checkers.
//!
//! A crate of its own, since the API server may not depend on the store. A process has at most
//! one failpoint enabled. Without the feature `failpoints`, which no shipped binary may have, [`is_enabled`] is a constant
//! `false`.

#![forbid(unsafe_code)]

mod availability;
pub mod control_loops;
pub mod crash;
mod enabled;
mod failpoint;
pub mod journal;

pub use availability::AvailabilityBug;
#[cfg(feature = "failpoints")]
pub use availability::enable_named;
#[cfg(feature = "failpoints")]
pub use enabled::enable;
pub use enabled::{ARE_COMPILED_IN, VARIABLE, is_enabled};
pub use failpoint::Failpoint;
