//! What an installed master does beside running its components: it reports its state and the cluster's health, checks its configuration, renews its
//! certificates, follows rotations and upgrades, takes backups and copies the journal to them, admits joining masters, approves its own node's serving
//! certificate, applies manifests, and holds the virtual IP.
//!
//! Each task has a thread of its own, so that none waits for another, or for a file system that another uses.

mod backup;
mod backup_journal;
mod config_rollout;
mod config_watch;
mod health_record;
pub(crate) mod join_server;
mod local_node;
mod local_records;
mod manifests;
pub(crate) mod node_requests;
pub(crate) mod report;
mod restart;
pub(crate) mod retention;
mod takeover;
mod tasks;
mod virtual_ip;

use tasks::State;
pub use tasks::{End, Maintenance};
