//! Replacing a leader that is silent, dead, half alive or stalled.

pub(crate) mod campaign;
pub(crate) mod fast_failover;
pub(crate) mod probes;
pub(crate) mod stall;
