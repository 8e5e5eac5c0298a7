//! Former names of exported items.

#[deprecated(note = "moved to the crate `xebec_cluster`")]
pub mod cluster {
    pub use xebec_cluster::{
        Cluster, ClusterSpec, Command, Host, Placement, Role, State, Worker, create_token, down, join,
        kill_worker_host, start_host, up,
    };
}

#[deprecated(note = "moved to `xebec_cluster::images`")]
pub mod images {
    pub use xebec_cluster::images::*;
}

#[deprecated(note = "moved to `xebec_cluster::kubectl`")]
pub mod kubectl {
    pub use xebec_cluster::kubectl::*;
}

#[deprecated(note = "moved to `xebec_cluster::process`")]
pub mod process {
    pub use xebec_cluster::process::*;
}

#[deprecated(note = "moved to `xebec_cluster::progress`")]
pub mod progress {
    pub use xebec_cluster::progress::*;
}

#[deprecated(note = "renamed to `FaultAction`")]
pub type Deed = crate::faults::FaultAction;

#[deprecated(note = "renamed to `ClusterState`")]
pub type Scene = crate::faults::ClusterState;

#[deprecated(note = "renamed to `Requirement`")]
pub type Needs = crate::faults::Requirement;

#[deprecated(note = "renamed to `StoreOptions`")]
pub type Making = crate::stores::StoreOptions;

#[deprecated(note = "renamed to `InformerCaches`")]
pub type World = crate::plane::InformerCaches;

#[deprecated(note = "renamed to `WorkloadContext`")]
pub type Stage = crate::plane::WorkloadContext;

#[deprecated(note = "renamed to `store_capabilities`")]
pub fn means_here(program: &crate::stores::Program, has_upgrade: bool) -> Vec<crate::faults::Requirement> {
    crate::faults::store_capabilities(program, has_upgrade)
}

#[deprecated(note = "renamed to `plane_capabilities`")]
pub fn means_of_plane(spec: &xebec_cluster::ClusterSpec) -> Vec<crate::faults::Requirement> {
    crate::faults::plane_capabilities(spec)
}

#[deprecated(note = "lacks newer faults; use `ALL_FAULTS`")]
pub const FAULTS: [crate::faults::Fault; 47] = *crate::faults::ALL_FAULTS.first_chunk().expect("faults are only added");

#[deprecated(note = "lacks newer kinds; use `WATCHED_KINDS`")]
pub const KINDS: [crate::plane::Kind; 7] = *crate::plane::WATCHED_KINDS.first_chunk().expect("kinds are only added");

impl crate::stores::Member {
    #[deprecated(note = "renamed to `remove_delay`")]
    pub fn hear_in_time(&self) {
        self.remove_delay();
    }
}
