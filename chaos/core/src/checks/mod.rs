//! Checkers of single guarantees, and all checkers together.

pub mod bank;
pub mod counter;
pub mod fenced;
pub mod lease;
pub mod panics;
pub mod plane;
pub mod revisions;
pub mod set;
pub mod undo;
pub mod watch;

mod all;
mod availability;
mod each_member;
mod evidence;
mod quorum;

pub use all::{check_all, check_each};
pub use each_member::probe_key;
pub use quorum::COMMAND_DETAIL;
#[cfg(test)]
pub(crate) mod testing;
