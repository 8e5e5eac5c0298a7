//! The member's measurements of its disk, its links and its CPU, and the election timeout that follows from them.

mod clock;
mod delays;
mod election_timer;
mod poll_grid;
mod recent;

pub(crate) use clock::RunningTime;
pub(crate) use election_timer::ElectionTimer;
pub use election_timer::election_timeout_max;
pub(crate) use recent::Recent;
