//! The controllers: caches and a table of control loops, run on one engine under a fenced leadership.
//!
//! The decisions are in `xebec-controllers-core`. This crate has the informers, the API calls that carry out the actions,
//! discovery, and the live reads of owners.

#![forbid(unsafe_code)]

mod accounts;
#[cfg(test)]
mod accounts_tests;
mod adapter_metrics;
#[cfg(test)]
mod autoscaler_tests;
pub mod cloud_manager;
mod context;
mod controllers;
mod dependencies;
mod discovery;
mod engine;
#[cfg(test)]
mod engine_tests;
mod execute;
#[cfg(test)]
mod fake;
mod first_seen;
pub mod flags;
mod garbage;
mod group_versions;
mod health;
mod indexes;
mod informer;
mod informers;
mod injected_bugs;
mod key_objects;
mod later_informer;
#[cfg(test)]
mod later_tests;
mod metrics;
#[cfg(test)]
mod node_tests;
mod pages;
mod peer_index;
mod pod_metrics;
#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod read_tests;
mod run;
mod selection;
#[cfg(test)]
mod stale_tests;
#[cfg(test)]
mod wiring_tests;
mod work_queue;
mod workload_metrics;
mod write_events;

pub use flags::Flags;
pub use run::run;
pub use run::{ClientAs, ControllerManager, Error};
pub use selection::check_selection;
