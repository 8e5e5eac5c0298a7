//! Snapshots between members: a keyspace checkpoint, streamed as files.
//!
//! The sender streams a manifest and then each file in order, in chunks that are paced so as not to delay log fsyncs.
//! The receiver waits for enough disk space and writes to a temporary directory. It checks each chunk's offset and
//! checksum, and each file's name, size and checksum. Only a complete, synced snapshot is returned for installation. A
//! failed transfer is not resumed: its directory is removed.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::fd::AsRawFd,
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use nix::{errno::Errno, libc};
use openraft::alias::SnapshotOf;
use tokio::{
    sync::mpsc,
    task::JoinError,
    time::{MissedTickBehavior, interval, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use xebec_proto::xebec::peer::v1::{SnapshotChunk, SnapshotManifest, SnapshotPart, snapshot_part::Part};
use xebec_store_disk::{Checkpoint, CheckpointFile};
use xebec_store_log::{create_private, create_private_dirs};

use crate::{
    blocking::{blocking, detached},
    storage::disk_space::{SNAPSHOT_WAIT_MAX, await_free_space},
    types::{SnapshotMeta, TypeConfig, Vote},
    wire,
};

/// Chunk size. On a shared disk, a log fsync waits for the chunk being written; at four times this size, the slowest
/// writes took a third longer.
const CHUNK_BYTES: usize = 64 << 10;
/// Average interval between chunks, which gives 64 MB/s. An unthrottled sender uses a whole core, and on a shared disk
/// the receiver's writes delay log fsyncs: the slowest writes took three times as long.
const CHUNK_PAUSE: Duration = Duration::from_millis(1);
/// Bytes written to a file before waiting for their writeback.
const WRITING_BYTES_MAX: u64 = 256 << 10;
/// Chunks read ahead of the network.
const CHUNKS_AHEAD_MAX: usize = 8;
/// Timeout for the receiver to accept a chunk: twice its longest wait for disk space. A stalled disk may never recover,
/// and the checkpoint pins obsolete SST files here.
const TAKEN_MAX: Duration = SNAPSHOT_WAIT_MAX.saturating_mul(2);
/// Maximum files in a snapshot.
const FILES_MAX: usize = 100_000;

/// A directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct TemporaryDir(pub PathBuf);

/// A checkpoint and where its files are.
#[derive(Debug)]
pub(crate) struct SnapshotFiles {
    pub dir: TemporaryDir,
    pub checkpoint: Checkpoint,
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // This may hold the last links to gigabytes of obsolete SST files, and heartbeats must not wait for their
        // deletion. Leftovers from a shutdown are removed at the next start.
        detached(move || remove(&path));
    }
}

fn remove(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %dir.display(), %error, "failed to remove a snapshot directory");
    }
}

/// A snapshot's checkpoint, or `None` if the live keyspace stands in for it. A checkpoint is created only when one must
/// be sent.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotData(pub Option<Arc<SnapshotFiles>>);

/// A snapshot could not be sent or received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("{}: {source}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{0}")]
    Protocol(String),
    #[error(transparent)]
    Wire(#[from] wire::WireError),
    #[error(transparent)]
    Transport(#[from] tonic::Status),
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.to_path_buf();
    move |source| SnapshotError::Io { path, source }
}

fn interrupted(error: JoinError) -> SnapshotError {
    SnapshotError::Protocol(error.to_string())
}

/// The parts of a snapshot, read from disk as the receiver takes them.
pub(crate) fn send(
    vote: &Vote,
    meta: &SnapshotMeta,
    data: SnapshotData,
) -> Result<impl Stream<Item = SnapshotPart> + Send + 'static, SnapshotError> {
    let files = data.0.ok_or_else(|| SnapshotError::Protocol("the snapshot has no checkpoint".to_owned()))?;
    let manifest = SnapshotManifest {
        format: u32::from(wire::FORMAT),
        vote: wire::encode(vote)?.into(),
        meta: wire::encode(meta)?.into(),
        checkpoint: wire::encode(&files.checkpoint)?.into(),
    };

    let (tx, rx) = mpsc::channel(CHUNKS_AHEAD_MAX);
    tokio::spawn(async move {
        let first = SnapshotPart { part: Some(Part::Manifest(manifest)) };
        if tx.send(first).await.is_err() {
            return;
        }
        // The receiver rejects a truncated stream, so no error message needs to be sent.
        if let Err(error) = send_files(&files.dir.0, &files.checkpoint.files, &tx).await {
            tracing::warn!(%error, "failed to send a snapshot");
        }
    });

    Ok(ReceiverStream::new(rx))
}

async fn send_files(
    dir: &Path,
    files: &[CheckpointFile],
    tx: &mpsc::Sender<SnapshotPart>,
) -> Result<(), SnapshotError> {
    let mut pace = interval(CHUNK_PAUSE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);

    for (number, file) in files.iter().enumerate() {
        let path = dir.join(&file.name);
        let opening = path.clone();
        let source = blocking(move || File::open(opening)).await.map_err(interrupted)?;
        let mut source = source.map_err(io_error(&path))?;

        let mut offset = 0;
        while offset < file.size_bytes {
            pace.tick().await;
            let length = (file.size_bytes - offset).min(CHUNK_BYTES as u64) as usize;
            let read = blocking(move || {
                let mut data = vec![0; length];
                source.read_exact(&mut data).map(|()| (source, data))
            });
            let data;
            (source, data) = read.await.map_err(interrupted)?.map_err(io_error(&path))?;

            let chunk =
                SnapshotChunk { file: number as u32, offset, crc32c: crc32c::crc32c(&data), data: Bytes::from(data) };
            offset += length as u64;
            let part = SnapshotPart { part: Some(Part::Chunk(chunk)) };
            match timeout(TAKEN_MAX, tx.send(part)).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Ok(()),
                Err(_) => return Err(SnapshotError::Protocol("the peer stopped receiving the snapshot".to_owned())),
            }
        }
    }

    Ok(())
}

/// Receives, verifies and syncs a snapshot in `dir`. Waits at most `space_wait_max` for enough disk space.
pub(crate) async fn receive(
    mut parts: impl Stream<Item = Result<SnapshotPart, tonic::Status>> + Unpin,
    dir: PathBuf,
    space_wait_max: Duration,
) -> Result<(Vote, SnapshotOf<TypeConfig, SnapshotData>), SnapshotError> {
    let protocol = |reason: &str| SnapshotError::Protocol(reason.to_owned());
    let Some(SnapshotPart { part: Some(Part::Manifest(manifest)) }) = parts.try_next().await? else {
        return Err(protocol("expected the snapshot manifest first"));
    };
    let vote = wire::decode(&manifest.vote)?;
    let meta = wire::decode(&manifest.meta)?;
    let checkpoint: Checkpoint = wire::decode(&manifest.checkpoint)?;

    // Starting without enough space would take what the log and the keyspace still have.
    let bytes = checkpoint.files.iter().fold(0, |bytes: u64, file| bytes.saturating_add(file.size_bytes));
    await_free_space(&dir, bytes, space_wait_max).await.map_err(io_error(&dir))?;

    let mut writer = FileWriter::new(dir, checkpoint.files.clone())?;
    while let Some(part) = parts.try_next().await? {
        let Some(Part::Chunk(chunk)) = part.part else {
            return Err(protocol("a chunk was expected"));
        };
        writer = blocking(move || writer.write(&chunk).map(|()| writer)).await.map_err(interrupted)??;
    }

    let dir = blocking(move || writer.finish()).await.map_err(interrupted)??;
    let snapshot = SnapshotData(Some(Arc::new(SnapshotFiles { dir, checkpoint })));
    Ok((vote, openraft::Snapshot { meta, snapshot }))
}

/// Starts writeback of a file, optionally after waiting for the previous one. Otherwise a whole SST file would sit in
/// the page cache until its fsync and delay the log's fsyncs. Waiting also limits the transfer to the disk's speed.
fn write_out(file: &File, waits: bool) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | if waits { libc::SYNC_FILE_RANGE_WAIT_BEFORE } else { 0 };
    // SAFETY: a plain system call on a descriptor that is open as long as `file` is borrowed.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    match Errno::result(result) {
        // Some kernels lack it (gVisor, WSL 1). The final fsync then writes everything.
        Err(Errno::ENOSYS) => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

/// Writes chunks that come in order.
struct FileWriter {
    dir: TemporaryDir,
    files: Vec<CheckpointFile>,
    /// The open file and its index.
    current: Option<(usize, File)>,
    position: usize,
    offset: u64,
    /// The CRC-32C of what the current file has so far.
    sum: u32,
}

impl FileWriter {
    fn new(path: PathBuf, files: Vec<CheckpointFile>) -> Result<Self, SnapshotError> {
        if files.len() > FILES_MAX {
            return Err(SnapshotError::Protocol(format!("more than {FILES_MAX} files")));
        }
        let plain = |name: &str| {
            let mut parts = Path::new(name).components();
            matches!((parts.next(), parts.next()), (Some(Component::Normal(_)), None))
        };
        if let Some(file) = files.iter().find(|file| !plain(&file.name)) {
            return Err(SnapshotError::Protocol(format!("{:?} is not a file name", file.name)));
        }
        create_private_dirs(&path).map_err(io_error(&path))?;
        Ok(Self { dir: TemporaryDir(path), files, current: None, position: 0, offset: 0, sum: 0 })
    }

    /// Creates the files up to `position`; those before it must be complete.
    fn advance(&mut self, position: usize) -> Result<(), SnapshotError> {
        while self.current.as_ref().is_none_or(|(open, _)| *open < position) {
            if let Some((open, file)) = self.current.take() {
                if self.offset != self.files[open].size_bytes {
                    return Err(SnapshotError::Protocol(format!("{} is truncated", self.files[open].name)));
                }
                // Chunk checksums cover the transfer; this one detects corruption on the sender's disk.
                if self.sum != self.files[open].crc32c {
                    return Err(SnapshotError::Protocol(format!("{}: wrong checksum", self.files[open].name)));
                }
                file.sync_all().map_err(io_error(&self.dir.0))?;
            }

            let Some(next) = self.files.get(self.position) else {
                return Ok(());
            };
            let path = self.dir.0.join(&next.name);
            let file = create_private(&path).map_err(io_error(&path))?;
            self.current = Some((self.position, file));
            self.position += 1;
            self.offset = 0;
            self.sum = 0;
        }

        Ok(())
    }

    fn write(&mut self, chunk: &SnapshotChunk) -> Result<(), SnapshotError> {
        let position = chunk.file as usize;
        if position >= self.files.len() {
            return Err(SnapshotError::Protocol(format!("there is no file {position}")));
        }

        self.advance(position)?;
        let name = &self.files[position].name;
        match &mut self.current {
            Some((open, file)) if *open == position && self.offset == chunk.offset => {
                if crc32c::crc32c(&chunk.data) != chunk.crc32c {
                    return Err(SnapshotError::Protocol(format!("{name}: offset {}: wrong checksum", chunk.offset)));
                }

                let begun = self.offset / WRITING_BYTES_MAX;
                self.offset += chunk.data.len() as u64;
                let waits = self.offset / WRITING_BYTES_MAX > begun;
                file.write_all(&chunk.data).and_then(|()| write_out(file, waits)).map_err(io_error(&self.dir.0))?;
                self.sum = crc32c::crc32c_append(self.sum, &chunk.data);
                Ok(())
            }
            _ => Err(SnapshotError::Protocol(format!("{name}: offset {} is out of order", chunk.offset))),
        }
    }

    /// Checks that all files are complete, and syncs the directory.
    fn finish(mut self) -> Result<TemporaryDir, SnapshotError> {
        self.advance(self.files.len())?;
        File::open(&self.dir.0).and_then(|dir| dir.sync_all()).map_err(io_error(&self.dir.0))?;
        Ok(self.dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, contents: &[u8]) -> CheckpointFile {
        CheckpointFile { name: name.to_owned(), size_bytes: contents.len() as u64, crc32c: crc32c::crc32c(contents) }
    }

    fn chunk(file: u32, offset: u64, data: &'static [u8]) -> SnapshotChunk {
        SnapshotChunk { file, offset, crc32c: crc32c::crc32c(data), data: Bytes::from_static(data) }
    }

    fn writer(dir: &Path) -> FileWriter {
        FileWriter::new(dir.join("incoming"), vec![file("a.sst", b"first"), file("b.sst", b"second")]).unwrap()
    }

    #[test]
    fn chunks_in_order_become_the_files() {
        let dir = tempfile::TempDir::new().unwrap();
        let mut writer = writer(dir.path());
        for part in [chunk(0, 0, b"fir"), chunk(0, 3, b"st"), chunk(1, 0, b"second")] {
            writer.write(&part).unwrap();
        }
        let made = writer.finish().unwrap();
        assert_eq!(fs::read(made.0.join("a.sst")).unwrap(), b"first");
        assert_eq!(fs::read(made.0.join("b.sst")).unwrap(), b"second");
    }

    #[tokio::test(start_paused = true)]
    async fn files_are_sent_completely_at_a_limited_rate() {
        let dir = tempfile::TempDir::new().unwrap();
        let contents = vec![7; 4 * CHUNK_BYTES + 1];
        let files = ["a.sst", "b.sst"].map(|name| file(name, &contents));
        files.iter().for_each(|file| fs::write(dir.path().join(&file.name), &contents).unwrap());
        let (tx, mut rx) = mpsc::channel(16);
        let begun = tokio::time::Instant::now();
        send_files(dir.path(), &files, &tx).await.unwrap();
        assert_eq!(begun.elapsed().as_millis(), 9 * CHUNK_PAUSE.as_millis());
        let mut bytes = [0; 2];
        while let Ok(SnapshotPart { part: Some(Part::Chunk(chunk)) }) = rx.try_recv() {
            bytes[chunk.file as usize] += chunk.data.len();
        }
        assert_eq!(bytes, [contents.len(); 2]);
    }

    #[test]
    fn a_corrupt_missing_or_misplaced_chunk_is_rejected_and_cleaned_up() {
        let mut flipped = chunk(0, 0, b"first");
        flipped.data = Bytes::from_static(b"fIrst");
        let damaged: [(&[SnapshotChunk], &str); 6] = [
            (&[chunk(0, 0, b"f1rst"), chunk(1, 0, b"second")], "a.sst: wrong checksum"),
            (&[flipped], "a.sst: offset 0: wrong checksum"),
            (&[chunk(0, 1, b"irst")], "a.sst: offset 1 is out of order"),
            (&[chunk(0, 0, b"fir"), chunk(1, 0, b"second")], "a.sst is truncated"),
            (&[chunk(2, 0, b"x")], "there is no file 2"),
            (&[chunk(0, 0, b"first"), chunk(1, 0, b"sec")], "b.sst is truncated"),
        ];

        for (chunks, reason) in damaged {
            let dir = tempfile::TempDir::new().unwrap();
            let mut writer = writer(dir.path());
            let refused = chunks.iter().find_map(|chunk| writer.write(chunk).err());
            let refused = match refused {
                Some(error) => {
                    drop(writer);
                    error
                }
                None => writer.finish().unwrap_err(),
            };

            assert_eq!(refused.to_string(), reason);
            assert!(!dir.path().join("incoming").exists(), "{reason}");
        }
    }

    #[test]
    fn a_file_name_with_a_path_is_rejected() {
        let dir = tempfile::TempDir::new().unwrap();
        for name in ["../a.sst", "/etc/a", "a/b", "", ".."] {
            assert!(FileWriter::new(dir.path().join("incoming"), vec![file(name, b"")]).is_err(), "{name:?}");
        }
    }
}
