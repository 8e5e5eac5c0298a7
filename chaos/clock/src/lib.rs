//! Per-host wall clocks on one machine, which can jump and drift while processes run.
//!
//! Linux has one wall clock; time namespaces cover only the monotonic ones. Processes are therefore started with an
//! `LD_PRELOAD` library that reads the wall clock's offset from a mapped file (`preload.rs`, ADR 17). `build.rs` compiles
//! it, and this crate embeds it.

mod clock;
#[allow(dead_code, reason = "the clock is read by the library, which has this module, too")]
mod face;
/// A library of its own, which `build.rs` compiles; here only for lints and the formatter.
#[cfg(clippy)]
#[allow(dead_code, clippy::duplicate_mod)]
mod preload;

pub use clock::{Clock, Time, install, is_possible};
