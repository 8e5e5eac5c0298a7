//! Replacing a leader that is dead or stalled without waiting for an election timeout.

pub(crate) mod campaign;
pub(crate) mod fast_failover;
pub(crate) mod stall;
