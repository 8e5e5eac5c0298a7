//! Certificates in real handshakes, and their renewal.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

mod handshake;
mod openssl_recipes;
mod renewal;
