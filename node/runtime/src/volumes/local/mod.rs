//! The volumes of the StorageClass `local`. [`xebec_node_core::local_volume`] has their states and rules.
//!
//! `mount` gives a pod its directory, and `maintenance` adopts, deletes and restores directories. They take turns by a lock for
//! each directory, which a mount holds until it is in the node's records.

mod dirs;
pub(crate) mod hollow;
mod maintenance;
mod mount;
mod own_volumes;
#[cfg(test)]
mod tests;

use std::{io, path::Path, sync::Arc, time::Duration};

use self::{dirs::LocalDirs, own_volumes::OwnVolumes};
use super::{locks::VolumeLocks, records::Records};

/// A node's local volumes.
pub struct LocalVolumes {
    dirs: LocalDirs,
    api: OwnVolumes,
    records: Arc<Records>,
    /// By the directory's name.
    locks: VolumeLocks,
    /// Held by the one thread that erases.
    erasing: Arc<tokio::sync::Mutex<()>>,
    /// How long a deleted directory is kept.
    retention: Duration,
}

impl LocalVolumes {
    pub(super) fn open(
        data_dir: &Path,
        node_name: &str,
        client: kube::Client,
        records: Arc<Records>,
        retention: Duration,
    ) -> io::Result<Self> {
        Ok(Self {
            dirs: LocalDirs::open(data_dir)?,
            api: OwnVolumes::new(client, node_name),
            records,
            locks: VolumeLocks::default(),
            erasing: Arc::default(),
            retention,
        })
    }
}
