//! The keyspace through its public interface.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

mod auth;
mod model;
mod semantics;
mod watch;
