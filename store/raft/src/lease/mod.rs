//! Lease renewal and expiry on the leader.

pub(crate) mod expiry;
pub(crate) mod renewals;
pub(crate) mod service;
