//! Former names of exported items, and released items that have a successor.

use std::path::{Path, PathBuf};

use anyhow::Result;
use futures::future::LocalBoxFuture;
use tokio_util::sync::CancellationToken;
use xebec_chaos_disk::Names;

use crate::{
    run::{CommandLine, Flags},
    stores::{ClusterOptions, Program, StoreCluster},
};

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
pub type Making = StoreOptions;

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

/// Runs it all; prints where the report is.
///
/// # Errors
/// Something was violated or left undecided, or the run could not be made.
#[deprecated(note = "lacks newer flags; use `CommandLine::run`")]
pub fn run(flags: Flags, stop: CancellationToken) -> LocalBoxFuture<'static, Result<()>> {
    CommandLine::of_released(flags).boxed(stop)
}

/// Options for the members of a store under test.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {
    /// Put each member's data on its own simulated disk, with this durability of directory entries.
    pub disks: Option<Names>,
    /// Each has a wall clock of its own.
    pub clocks: bool,
    /// Another build to move members to and from.
    pub upgrade_to: Option<PathBuf>,
}

impl StoreCluster {
    /// Makes three hosts and starts a member on each. Without root, members share the loopback address.
    ///
    /// # Errors
    /// A host cannot be made or a member not be started.
    #[deprecated(note = "lacks newer options; use `CommandLine::run`")]
    pub fn start(program: &Program, dir: &Path, options: &StoreOptions) -> Result<Self> {
        let StoreOptions { disks, clocks, upgrade_to } = options.clone();
        Self::create(program, dir, &ClusterOptions { members: 3, arguments: Vec::new(), disks, clocks, upgrade_to })
    }
}

impl crate::stores::Member {
    #[deprecated(note = "renamed to `remove_delay`")]
    pub fn hear_in_time(&self) {
        self.remove_delay();
    }
}
