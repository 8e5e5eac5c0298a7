use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use tokio::time::timeout;
use xebec_proto::etcdserverpb::{SnapshotRequest, maintenance_client::MaintenanceClient};
use xebec_store_log::create_private;
use xebec_store_snapshot::SnapshotFile;

use super::{ClientFlags, OperateError, client::refused, io_error};

/// Message size limit; servers send 32 KiB.
const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The file is synced after so many bytes. On a member's disk, the log's syncs would wait for gigabytes that are written at once.
const UNSYNCED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Saves a snapshot, and verifies its checksum before renaming it into place.
pub(super) async fn save(path: &Path, client: &ClientFlags) -> Result<(), OperateError> {
    let saving = download(path, client);
    let version = match client.command_timeout {
        Some(limit) => timeout(limit, saving).await.map_err(|_| {
            OperateError::Plain(format!("the snapshot did not complete within {limit:?}; raise --command-timeout"))
        })??,
        None => saving.await?,
    };
    println!("Snapshot saved at {}", path.display());
    if !version.is_empty() {
        println!("Server version {version}");
    }
    Ok(())
}

/// Saves a snapshot, and returns the source's storage version, which may be empty.
pub(super) async fn download(path: &Path, client: &ClientFlags) -> Result<String, OperateError> {
    let (endpoint, connection) = client.connect().await?;
    let mut maintenance = MaintenanceClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let answer = maintenance.snapshot(SnapshotRequest {}).await;
    let mut stream = answer.map_err(|status| refused(&endpoint, status))?.into_inner();
    let (unfinished, mut file) = Unfinished::create(path)?;
    let mut version = String::new();
    let mut unsynced_bytes = 0;
    while let Some(part) = stream.message().await.map_err(|status| refused(&endpoint, status))? {
        file.write_all(&part.blob).map_err(io_error(&unfinished.0))?;
        version = part.version;

        unsynced_bytes += part.blob.len();
        if unsynced_bytes >= UNSYNCED_BYTES_MAX {
            file.sync_data().map_err(io_error(&unfinished.0))?;
            unsynced_bytes = 0;
        }
    }
    unfinished.finish(file, path)?;
    Ok(version)
}

/// A file that is removed unless it was renamed.
pub(super) struct Unfinished(pub PathBuf);

impl Unfinished {
    /// Creates the file that becomes the snapshot `path`.
    pub(super) fn create(path: &Path) -> Result<(Self, File), OperateError> {
        let unfinished = Self(path.with_added_extension("part"));
        // The snapshot contains all secrets, so never reuse an existing file, which others may have open.
        remove(&unfinished.0).map_err(io_error(&unfinished.0))?;
        let file = create_private(&unfinished.0).map_err(io_error(&unfinished.0))?;
        Ok((unfinished, file))
    }

    /// Verifies the checksum, and gives the file its name durably.
    pub(super) fn finish(self, file: File, path: &Path) -> Result<(), OperateError> {
        file.sync_all().map_err(io_error(&self.0))?;
        drop(file);
        SnapshotFile::verify(&self.0, false)?;

        fs::rename(&self.0, path).map_err(io_error(path))?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(parent).and_then(|dir| dir.sync_all()).map_err(io_error(parent))
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "failed to remove an incomplete snapshot");
        }
    }
}

/// Removes a file, if it is there.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
