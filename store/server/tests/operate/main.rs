//! Snapshots, restore, hashes and the operator's commands, judged by etcd's own tools.
#![allow(clippy::unwrap_used, reason = "a test")]

mod background;
mod comparison;
mod damage;
mod endpoints;
mod etcd;
mod full_disks;
mod hash;
mod lines;
mod migrate;
#[path = "../processes/mod.rs"]
mod processes;
mod restore;
mod snapshot;
mod space;
mod workload;
