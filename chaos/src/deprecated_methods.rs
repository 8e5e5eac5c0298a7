//! Released methods that have a successor. Rust allows a method only in the crate of its type; all other deprecated items are in
//! the top-level `deprecated/`.

use crate::stores::{ClusterOptions, Program, StoreCluster};
use anyhow::Result;
use std::path::{Path, PathBuf};
use xebec_chaos_disk::Names;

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
