//! Deterministic simulation of the store: whole clusters in one thread, driven by a seed.
//!
//! Members run the real code of `store/core`, `store/log`, `store/disk`, `store/raft` and `store/server`, and clients
//! use etcd's gRPC API. The network ([`network`]), the log's disk ([`disk`]), clocks and scheduling ([`machine`]) and
//! all randomness ([`entropy`]) are simulated. [`faults`] injects faults and [`checks`] verifies the store's
//! invariants. [`simulation::run`] runs one seed. Each seed needs its own process, since some libraries keep
//! process-wide counters.
//!
//! Inspired by TigerBeetle's VOPR, FoundationDB's simulation, and madsim, from which the `getrandom` override comes.

pub mod checks;
pub mod client;
pub mod disk;
pub mod entropy;
pub mod faults;
pub mod history;
mod host_clock;
mod log_clock;
pub mod machine;
pub mod network;
pub mod operator;
pub mod simulation;
pub mod trace;

pub use log_clock::LogClock;
