//! Counters that the server exposes on `/metrics`.

pub(crate) mod counter;
pub(crate) mod counts;
pub(crate) mod promotions;
pub(crate) mod traffic;
pub(crate) mod transfers;
