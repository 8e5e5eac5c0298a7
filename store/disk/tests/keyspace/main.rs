//! The on-disk keyspace: it matches the model, recovers from crashes, and rejects corruption.
#![allow(clippy::unwrap_used, reason = "a test; clippy exempts only functions marked as such")]

mod agreement;
mod commands;
mod counts;
mod damage;
mod range_hashes;
mod recovery;
mod versions;
