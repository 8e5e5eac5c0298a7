//! Scheduling without IO, clock or randomness: [`schedule`] takes a [`Snapshot`] and a pod, and returns a [`Decision`] with its
//! reasons.
//!
//! The rules are those of upstream's default plugins (`pkg/scheduler/framework/plugins`), their reasons in upstream's
//! words. The snapshot is changed incrementally and aggregates pods by their labels and affinity terms, so that no
//! decision visits every pod of the cluster.

#![forbid(unsafe_code)]

mod affinity;
mod budget;
mod config;
mod decide;
mod devices;
mod filter;
mod hints;
mod nomination;
mod pod;
mod preempt;
mod profile;
mod queue;
mod resources;
mod score;
mod selector;
mod snapshot;
mod spread;
mod volumes;

pub use config::{Config, ConfigError};
pub use decide::{Decision, Unfit, schedule};
pub use devices::{ClaimProblem, ClaimStep, DeviceInventory};
pub use filter::Reason;
pub use pod::{PodInfo, is_waiting_at_gate, occupied, scheduler_name};
pub use preempt::{PostFilter, Preemption, preempt};
pub use profile::Profile;
pub use queue::{SchedulingQueue, Waiting};
pub use resources::{Resources, quantity_milli, quantity_units};
pub use snapshot::{NodeInfo, Snapshot};
pub use volumes::VolumeStep;

/// For Xebec's own crates; it may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::hints::{ClusterEvent, NodeRoom, QueueingHint};
}

#[cfg(test)]
mod filter_tests;
#[cfg(test)]
mod preempt_tests;
#[cfg(test)]
mod score_tests;
#[cfg(test)]
mod tests;
