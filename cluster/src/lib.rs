//! The reference cluster: which hosts there are, what runs on each, and how they come and go.
//!
//! Everything a cluster owns lies under its directory: `pki/`, `images/`, `kubeconfig`, `cluster.json` and a folder for
//! each host with its data and logs. Bringing a cluster up is a series of steps of which each looks first whether its
//! work is done, so that the same path serves the first start, a start after a crash, and a start after a reboot.

#![forbid(unsafe_code)]

mod clocks;
mod cluster;
mod command;
mod down;
pub mod images;
mod kubeconfig;
pub mod kubectl;
mod leaders;
mod master;
pub mod network;
pub mod process;
pub mod progress;
mod spec;
mod state;
mod up;
mod worker;

pub use cluster::Cluster;
pub use command::Command;
pub use down::{down, kill_worker_host};
pub use spec::{ClusterSpec, Host, Placement, Role};
pub use state::State;
pub use up::{create_token, join, start_host, up};
pub use worker::Worker;
