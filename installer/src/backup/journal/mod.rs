//! Continuous backup (ADR 201): the journal of changes follows the archives, and a restore replays it.
//!
//! Each master's [`Shipper`] copies its own journal to a [`Place`], so there is no election and no failover. A restore joins the
//! files of all masters into one chain from its archive's revision on, and folds their changes into the archive's snapshot.

mod base;
mod batch;
mod fold;
mod place;
mod replay;
mod shared_state;
mod shipper;
mod source;
#[cfg(test)]
mod tests;

pub use base::Base;
pub use place::Place;
pub use replay::{Replay, Target};
pub use shared_state::StoreView;
pub use shipper::{Round, Shipper};
pub use source::is_recorded;
