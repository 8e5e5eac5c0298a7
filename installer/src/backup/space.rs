//! Keeps backups from filling the store's disk.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Result, ensure};
use nix::sys::statvfs::statvfs;
use xebec_installer_core::backup_space::{Observation, decide};

use super::directory::Directory;
use crate::machine::{Machine, store_client::StoreClient};

/// Deletes old scheduled archives if the next backup needs their space.
///
/// # Errors
/// The backup does not fit.
pub async fn make_space(machine: &Machine, directory: &Directory) -> Result<()> {
    // A stopped store has no writes to lose.
    let Ok(store) = StoreClient::local(machine)?.status().await else { return Ok(()) };
    let data_dir = &machine.config.data_dir;
    let archives = directory.scheduled_on(data_dir.metadata()?.dev()).await?;

    let disk = statvfs(data_dir)?;
    let decision = decide(&Observation {
        free_bytes: disk.blocks_available() * disk.fragment_size(),
        total_bytes: disk.blocks() * disk.fragment_size(),
        store_bytes: store.db_size_in_use.try_into()?,
        archive_bytes: archives.iter().map(|(_, bytes)| *bytes).collect(),
    });

    for (path, _) in archives.into_iter().take(decision.expire) {
        tracing::warn!(path = %path.display(), "disk nearly full; deleting a backup before its retention ends");
        directory.remove(path).await?;
    }
    ensure!(
        decision.lacking_bytes == 0,
        "skipped, since it could fill the store's disk; free {} MiB in {}",
        decision.lacking_bytes.div_ceil(1 << 20),
        data_dir.display()
    );
    Ok(())
}
