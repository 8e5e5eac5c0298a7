//! The code that `build.rs` generates from `proto/`.

#![allow(clippy::all, clippy::unwrap_used, dead_code, reason = "generated")]

include!(concat!(env!("OUT_DIR"), "/packages.rs"));
