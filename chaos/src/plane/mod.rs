//! The control plane under test: a cluster, ordinary clients of its API, informers that watch what becomes of it all.

mod caches;
mod facts;
mod final_state;
mod informer;
mod kinds;
mod leaders;
mod recovery;
mod target;
mod workloads;

pub use caches::InformerCaches;
pub use final_state::end;
pub use informer::watch_all;
pub use kinds::{Kind, WATCHED_KINDS};
pub use leaders::{Loops, observe_loops};
pub use recovery::measure_recovery;
pub(crate) use target::ClusterPlan;
pub use target::{Choice, Target};
pub use workloads::{PLANE_WORKLOADS, PlaneWorkload, WorkloadContext, find};
pub(crate) use workloads::{all as all_workloads, defaults as default_workloads, write_register};
