//! Former names of exported items, and released items that have a successor.

pub(crate) mod run;

#[deprecated(note = "moved to the crate `xebec_cluster`")]
pub mod cluster {
    pub use xebec_cluster::{
        Cluster, ClusterSpec, Command, Host, Placement, State, Worker, create_token, down, join, kill_worker_host,
        start_host, up,
    };
    pub use xebec_installer::Role;
}

#[deprecated(note = "moved to `xebec_cluster::images`")]
pub mod images {
    pub use xebec_cluster::images::*;
}

#[deprecated(note = "moved to `xebec_cluster::kubectl`")]
pub mod kubectl {
    pub use xebec_cluster::kubectl::*;
}

#[deprecated(note = "moved to `xebec_machine::process`")]
pub mod process {
    pub use xebec_machine::process::*;
}

#[deprecated(note = "moved to `xebec_cluster::progress`")]
pub mod progress {
    pub use xebec_cluster::progress::*;
}

#[deprecated(note = "renamed to `FaultAction`")]
pub type Deed = live::faults::FaultAction;

#[deprecated(note = "renamed to `ClusterState`")]
pub type Scene = live::faults::ClusterState;

#[deprecated(note = "renamed to `Requirement`")]
pub type Needs = live::faults::Requirement;

#[deprecated(note = "renamed to `StoreOptions`")]
pub type Making = live::stores::StoreOptions;

#[deprecated(note = "renamed to `InformerCaches`")]
pub type World = live::plane::InformerCaches;

#[deprecated(note = "renamed to `WorkloadContext`")]
pub type Stage = live::plane::WorkloadContext;

#[deprecated(note = "renamed to `store_capabilities`")]
pub fn means_here(program: &live::stores::Program, has_upgrade: bool) -> Vec<live::faults::Requirement> {
    live::faults::store_capabilities(program, has_upgrade)
}

#[deprecated(note = "renamed to `plane_capabilities`")]
pub fn means_of_plane(spec: &xebec_cluster::ClusterSpec) -> Vec<live::faults::Requirement> {
    live::faults::plane_capabilities(spec)
}

#[deprecated(note = "lacks newer faults; use `ALL_FAULTS`")]
pub const FAULTS: [live::faults::Fault; 47] = *live::faults::ALL_FAULTS.first_chunk().expect("faults are only added");

#[deprecated(note = "lacks newer kinds; use `WATCHED_KINDS`")]
pub const KINDS: [live::plane::Kind; 7] = *live::plane::WATCHED_KINDS.first_chunk().expect("kinds are only added");
