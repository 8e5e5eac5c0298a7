//! The reference cluster: three masters and their nodes on one machine, with its certificates, network and processes.
//!
//! A cluster's files are under its directory: `pki/`, `images/`, `kubeconfig`, `cluster.json` and a directory per host with
//! its data and logs. Every step of [`up()`] is idempotent, so one path serves the first start, a start after a crash, and a
//! start after a reboot.

#![forbid(unsafe_code)]

mod admin;
mod cleanup;
mod clocks;
mod cluster;
mod command;
mod down;
mod example;
pub mod images;
mod installed;
pub mod kubectl;
mod kubernetes_version;
mod leaders;
mod local_volumes;
mod master;
pub mod network;
mod node_args;
mod node_mounts;
pub mod progress;
mod spec;
mod state;
mod up;
mod worker;

pub use cleanup::with_cleanup;
pub use cluster::Cluster;
pub use command::{Command, CommandLine};
pub use down::{down, kill_worker_host};
pub use installed::install;
pub use kubernetes_version::{INITIAL_VERSION_VARIABLE, require_version, set_initial_version};
pub use local_volumes::enable_local_volumes;
pub use node_args::set_node_args;
pub use node_mounts::in_node;
pub use spec::master;
pub use spec::{ClusterSpec, Host, Placement};
pub use state::State;
pub use up::start_or_resume;
pub use up::{create_token, join, join_routed, start_host, up};
pub use worker::Worker;
pub use worker::restart_agent;
