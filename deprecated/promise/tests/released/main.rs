//! A sample of the tests of earlier releases, run against today's crates. Only their imports differ from the originals, and the
//! tests that needed private items or wait for long are left out.

#![allow(deprecated, clippy::unwrap_used, reason = "programs of earlier releases")]

mod release_0_3;
mod release_0_4;
