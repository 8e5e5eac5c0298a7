//! Scheduling without IO, clock or randomness: [`Profile::schedule`] takes a [`Snapshot`] and a pod, and returns a [`Decision`]
//! with its reasons.
//!
//! The rules are those of upstream's default plugins (`pkg/scheduler/framework/plugins`), their reasons in upstream's
//! words. The snapshot is changed incrementally and aggregates pods by their labels and affinity terms, so that no
//! decision visits every pod of the cluster.
//!
//! This crate is meant for other programs too, such as one that asks whether a pod would fit into a cluster. Nodes and pods are
//! the types of `k8s-openapi`, with the API server's defaults applied.
//!
//! ```
//! use serde_json::{from_value, json};
//! use xebec_scheduler_core::{Decision, Profile, Snapshot};
//!
//! let mut snapshot = Snapshot::new();
//! snapshot.set_node(&from_value(json!({
//!     "metadata": {"name": "n1"},
//!     "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "110"}},
//! }))?);
//!
//! let asking = |cpu: &str| from_value(json!({
//!     "metadata": {"namespace": "default", "name": "web", "uid": "1"},
//!     "spec": {"containers": [{"name": "web", "resources": {"requests": {"cpu": cpu}}}]},
//! }));
//! let profile = Profile::default();
//!
//! assert_eq!(profile.schedule(&snapshot, &asking("500m")?), Decision::Bind { node: "n1".to_owned() });
//!
//! let Decision::Unfit(unfit) = profile.schedule(&snapshot, &asking("3")?) else { panic!("the pod fits") };
//! assert_eq!(unfit.to_string(), "0/1 nodes are available: 1 Insufficient cpu.");
//! # Ok::<(), serde_json::Error>(())
//! ```

#![forbid(unsafe_code)]
// What this crate exports is promised for ever (docs/compatibility.md).
#![warn(missing_docs, clippy::exhaustive_enums, clippy::exhaustive_structs)]

mod affinity;
mod budget;
mod config;
mod decide;
mod deprecated;
mod devices;
mod features;
mod filter;
mod full_pods;
mod gates;
mod hints;
mod label_index;
mod node;
mod nomination;
mod pod;
mod pod_groups;
mod preempt;
mod profile;
mod queue;
mod reason;
mod released_decision;
mod resources;
mod score;
mod selector;
mod services;
mod snapshot;
mod spread;
mod topology;
mod visits;
mod volumes;

pub use config::{Config, ConfigError};
#[allow(deprecated)]
pub use deprecated::{preempt, schedule};
pub use devices::{ClaimProblem, ClaimStep, DeviceInventory};
pub use full_pods::{is_waiting_at_gate, occupied, scheduler_name};
pub use node::NodeInfo;
pub use pod::PodInfo;
pub use preempt::{PostFilter, Preemption};
pub use profile::Profile;
pub use queue::{SchedulingQueue, Waiting};
pub use released_decision::{Decision, Reason, Unfit};
pub use resources::{Resources, quantity_milli, quantity_units};
pub use snapshot::Snapshot;
pub use volumes::VolumeStep;

/// For Xebec's own crates; it may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::decide::{Decision, Unfit};
    pub use crate::devices::{ClaimPlan, DeviceBinding, OwnClaim, Preparation, unreserve};
    pub use crate::gates::Gates;
    pub use crate::hints::{ClusterEvent, NodeRoom, QueueingHint};
    pub use crate::pod::{affects_scheduling, is_gated, profile_name};
    pub use crate::reason::Reason;
    pub use crate::resources::{declared_limits, declared_requests};
    pub use xebec_cached_pod::CachedPod;
}

#[cfg(test)]
mod filter_tests;
#[cfg(test)]
mod preempt_tests;
#[cfg(test)]
mod scale_tests;
#[cfg(test)]
mod score_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod volume_tests;
