//! Whole simulations.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

#[cfg(feature = "failpoints")]
mod failpoints;
mod seeds;
mod sustained;
