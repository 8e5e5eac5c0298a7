//! Lease renewal and expiry on the leader.

pub(crate) mod renewals;
