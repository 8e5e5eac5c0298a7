//! The scheduler: watches pods and nodes, asks `xebec-scheduler-core` where each pending pod goes, and binds it.
//!
//! Caches are kept warm on every master; decisions are made, and written under the leadership's fence, only where the
//! leadership `kube-scheduler` is.

#![forbid(unsafe_code)]

mod bind;
mod devices;
mod flags;
mod metrics;
mod pod_resources;
mod run;
mod state;
mod term;
mod volume_wait;

pub use flags::Flags;
pub use run::{Error, Scheduler};
pub use run::{check, run};
