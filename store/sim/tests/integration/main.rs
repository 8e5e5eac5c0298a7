//! Whole simulations.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

mod calm;
#[cfg(feature = "failpoints")]
mod failpoints;
mod half_alive;
mod seeds;
mod sustained;
