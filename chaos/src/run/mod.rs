//! A chaos run: a store, faults in a schedule from a seed, clients that record what they see, checks, a report.

mod check;
mod cleanup;
mod command_workload;
mod context;
mod flags;
mod live_checker;
mod nemesis;
mod observer;
mod output;
mod plane;
mod probe;
mod progress;
mod recorder;
mod runner;
mod schedule;
mod stall_detector;
mod store;
mod target;
mod ticker;

pub use flags::{DiskNames, Flags};
pub use recorder::{Counts, Recorder};
