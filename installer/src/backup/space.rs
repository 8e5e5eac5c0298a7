//! Keeps backups from filling the store's disk.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Result, ensure};
use nix::sys::statvfs::statvfs;
use xebec_installer_core::backup_space::{Observation, decide};

use super::directory::Directory;
use crate::machine::{Machine, store_client::StoreClient};

/// Deletes the journal's copy, and then old scheduled archives, as far as the next backup needs their space.
///
/// # Errors
/// The backup does not fit.
pub async fn make_space(machine: &Machine, directory: &Directory) -> Result<()> {
    // A stopped store has no writes to lose.
    let Ok(store) = StoreClient::local(machine)?.status().await else { return Ok(()) };
    let data_dir = &machine.config.data_dir;
    let device = data_dir.metadata()?.dev();
    let archives = directory.scheduled_on(device).await?;
    // The journal's folder must not fail an archive. Its own task reports what is wrong with it.
    let journal = directory.journal_on(device).await.unwrap_or_default();

    let disk = statvfs(data_dir)?;
    let decision = decide(&Observation {
        free_bytes: disk.blocks_available() * disk.fragment_size(),
        total_bytes: disk.blocks() * disk.fragment_size(),
        store_bytes: store.db_size_in_use.try_into()?,
        archive_bytes: journal.iter().chain(&archives).map(|(_, bytes)| *bytes).collect(),
    });

    let expired_files = decision.expire.min(journal.len());
    if expired_files > 0 {
        tracing::warn!(
            files = expired_files,
            "disk nearly full; deleting the journal's backup before its retention ends"
        );
    }
    for (path, _) in journal.into_iter().take(expired_files) {
        directory.remove(path).await?;
    }

    for (path, _) in archives.into_iter().take(decision.expire - expired_files) {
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
