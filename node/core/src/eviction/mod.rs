//! Node-pressure eviction: signals and their thresholds, the node conditions that follow from them, and the pod to evict.
//!
//! The rules are those of upstream's eviction manager (`pkg/kubelet/eviction`).

mod monitor;
mod ranking;
mod signals;
mod thresholds;

pub use monitor::{Availability, Monitor, Policy, Shortage, Verdict};
pub use ranking::{PodUsage, rejection, victim};
pub use signals::{Pressure, Signal, Signals};
pub use thresholds::{Threshold, Thresholds};
