//! Checkers of single guarantees, and all checkers together.

pub mod bank;
pub mod counter;
pub mod fenced;
pub mod lease;
pub mod panics;
pub mod plane;
pub mod recovery;
pub mod revisions;
pub mod set;
pub mod watch;

pub(crate) mod all;
mod availability;
mod evidence;
mod quorum;
#[cfg(test)]
pub(crate) mod testing;

#[allow(deprecated, reason = "keeps the released path")]
pub use crate::deprecated::check_all;
