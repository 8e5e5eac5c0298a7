//! Former names of this crate's exported items.

use std::time::Duration;

use xebec_store_core::Command;

use live::{ClusterMembers, Counter, LeaseTtl, MemberId, RestoreError, RestoreRevisions, RestoredDataDir, StorageEnv};

/// Former name of [`SpaceReclaimer`](live::SpaceReclaimer).
#[deprecated(note = "renamed to `SpaceReclaimer`")]
pub use live::SpaceReclaimer as Room;

/// Former name of [`LeaseTtl`].
#[deprecated(note = "renamed to `LeaseTtl`")]
pub type LeaseLife = LeaseTtl;

/// Former name of [`ClusterMembers`].
#[deprecated(note = "renamed to `ClusterMembers`")]
pub type Roster = ClusterMembers;

/// Former name of [`RestoredDataDir`].
#[deprecated(note = "renamed to `RestoredDataDir`")]
pub type Seed = RestoredDataDir;

/// Former name of [`RestoreError`].
#[deprecated(note = "renamed to `RestoreError`")]
pub type SeedError = RestoreError;

/// Former name of [`RestoreRevisions`].
#[deprecated(note = "renamed to `RestoreRevisions`")]
pub type SeedRevisions = RestoreRevisions;

/// Former name of [`StorageEnv`].
#[deprecated(note = "renamed to `StorageEnv`")]
pub type Surroundings = StorageEnv;

/// Former name of [`Counter`].
#[deprecated(note = "renamed to `Counter`")]
pub type Tally = Counter;

/// Former name of [`periodic_yield`](live::periodic_yield).
#[deprecated(note = "renamed to `periodic_yield`")]
pub fn giving_way(patience: Duration) -> impl FnMut() {
    live::periodic_yield(patience)
}

/// Former name of [`low_disk_space_command`](live::low_disk_space_command).
#[deprecated(note = "renamed to `low_disk_space_command`")]
pub fn room_command(id: MemberId, is_short: bool) -> Command {
    live::low_disk_space_command(id, is_short)
}
