//! Measurements.

pub mod cluster;
pub mod control_plane;
pub mod failover;
pub mod store;
