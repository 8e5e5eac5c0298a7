use std::fs;
use std::path::Path;
use std::sync::Arc;

use rocksdb::ReadTier;
use serde::{Deserialize, Serialize};
use xebec_store_core::{LogPosition, ReadView, Revision};

use crate::database::{Database, measure};
use crate::keyspace::{check_state, record_durable};
use crate::marker::{Marker, TableSum, Tables, sync_dir};
use crate::{DiskError, Keyspace, View};

/// A file-level copy of the keyspace at one log position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The last log entry in it.
    pub position: Option<LogPosition>,
    /// The membership in it.
    pub membership: Option<Vec<u8>>,
    /// The keyspace's revision in it.
    pub revision: Revision,
    /// All its files.
    pub files: Vec<CheckpointFile>,
}

/// One file of a [`Checkpoint`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointFile {
    /// The file name within the checkpoint's directory, without a path.
    pub name: String,
    /// Its size.
    pub size_bytes: u64,
    /// The CRC-32C of its contents.
    pub crc32c: u32,
}

impl Keyspace {
    /// Creates a checkpoint in `dir`, which must not exist. On the same file system, tables are hard-linked instead of
    /// copied. Does not block writers. The caller removes `dir`.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, DiskError> {
        let view = self.view();
        let database = view.database();
        database.check_not_full()?;

        // Flushes first, since there is no write-ahead log to copy.
        rocksdb::checkpoint::Checkpoint::new(database.db())
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            // Not recorded as corruption: the missing file may be one of the checkpoint's.
            .map_err(|error| DiskError::engine(database.dir(), error))?;
        if self.options.compacts_inline {
            database.settle()?;
        }
        let taken = Arc::new(Database::open_read_only(dir, self.options.block_cache_bytes)?);
        let state = taken
            .read_state(ReadTier::All)?
            .ok_or_else(|| DiskError::corrupt(dir, None, "the state record is missing"))?;
        let taken = View::new(taken, state);
        let membership = taken.membership()?.map(Vec::from);
        let position = taken.position();
        let revision = taken.current_revision();
        drop(taken);
        let known = self.known_tables(database);
        let mut files = Vec::new();
        for entry in fs::read_dir(dir).map_err(DiskError::io(dir))? {
            let entry = entry.map_err(DiskError::io(dir))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if is_part_of_checkpoint(&name) {
                let size_bytes = entry.metadata().map_err(DiskError::io(&entry.path()))?.len();
                let TableSum { size_bytes, crc32c } = match known.get(&name) {
                    Some(sum) if sum.size_bytes == size_bytes => *sum,
                    _ => measure(&entry.path())?,
                };
                files.push(CheckpointFile { name, size_bytes, crc32c });
            }
        }
        // Not sorted by name alone: RocksDB numbers the tables of one flush in pointer order, and the chunks sent must
        // be deterministic in the simulator.
        files.sort_by(|a, b| (a.size_bytes, &a.name).cmp(&(b.size_bytes, &b.name)));
        Ok(Checkpoint { position, membership, revision, files })
    }

    /// The tables of `database` whose checksums are in the marker. Recomputing them for 20 GB takes a minute. The
    /// receiver verifies them, which also detects later corruption on this disk.
    fn known_tables(&self, database: &Arc<Database>) -> Tables {
        let marker = self.marker.lock();
        // After a snapshot install, the marker describes another database, whose tables may have the same names.
        if Arc::ptr_eq(self.published.load().database(), database) { marker.tables.clone() } else { Tables::new() }
    }

    /// Replaces the keyspace with the checkpoint in `dir`. The receiver must already have synced its tables and
    /// verified their checksums: rereading 20 GB here would block the member for a minute. Crash-safe: the old keyspace
    /// is valid until the marker is renamed, the new one after that, and the next open removes the other. Existing
    /// views keep showing the old keyspace. `dir` is not modified.
    ///
    /// # Errors
    /// [`DiskError::Corrupt`] names a file in `dir` that does not match the checkpoint; the keyspace is then unchanged.
    pub fn install_checkpoint(&self, dir: &Path, checkpoint: &Checkpoint) -> Result<(), DiskError> {
        let _writer = self.writer.lock();
        let mut marker = self.marker.lock();

        let tables = checkpoint.files.iter().filter(|file| file.name.ends_with(".sst"));
        let next = Marker {
            generation: marker.generation + 1,
            promised: checkpoint.position,
            manifest: None,
            tables: tables
                .map(|file| (file.name.clone(), TableSum { size_bytes: file.size_bytes, crc32c: file.crc32c }))
                .collect(),
        };

        let target = next.database_dir(&self.dir);
        if target.exists() {
            fs::remove_dir_all(&target).map_err(DiskError::io(&target))?;
        }
        fs::create_dir(&target).map_err(DiskError::io(&target))?;

        for file in &checkpoint.files {
            bring_in(dir, &target, file)?;
        }
        sync_dir(&target)?;
        sync_dir(&self.dir)?;

        let database = Arc::new(Database::open(&target, false, &self.options)?);
        let state = check_state(&database, &next, &self.options)?;
        if state.position != checkpoint.position || state.revision != checkpoint.revision {
            let text = |position: Option<LogPosition>| position.map_or_else(|| "none".to_owned(), |at| at.to_string());
            let reason = format!(
                "the checkpoint is at log position {} and revision {}, not at {} and {}",
                text(state.position),
                state.revision,
                text(checkpoint.position),
                checkpoint.revision
            );
            return Err(DiskError::corrupt(dir, None, reason));
        }

        // Writing the marker is the switch: a crash before it leaves the old keyspace in use.
        *marker = record_durable(&self.dir, &database, next)?;
        let replaced = self.view();
        self.publish(database, state);
        self.digests.lock().clear();
        self.hashes.lock().clear();
        // It would keep the replaced database on disk.
        *self.marked.lock() = None;
        replaced.database().mark_replaced();
        self.wake_counting();
        Ok(())
    }
}

/// RocksDB's info log and lock file are not data, and options are passed at every open.
fn is_part_of_checkpoint(name: &str) -> bool {
    name == "CURRENT" || name == "IDENTITY" || name.starts_with("MANIFEST-") || name.ends_with(".sst")
}

/// Durably links or copies one checkpoint file into the new database's directory.
fn bring_in(from: &Path, target: &Path, file: &CheckpointFile) -> Result<(), DiskError> {
    // The name comes from a peer: reject path traversal.
    if !is_part_of_checkpoint(&file.name) || file.name.contains(['/', '\\']) {
        return Err(DiskError::corrupt(from.join(&file.name), None, "not a name of a checkpoint's file"));
    }

    let source = from.join(&file.name);
    let is_table = file.name.ends_with(".sst");
    let Ok(metadata) = fs::metadata(&source) else {
        return Err(DiskError::corrupt(source, None, "the file is missing"));
    };
    if metadata.len() != file.size_bytes {
        let reason = format!("size mismatch: expected {} bytes", file.size_bytes);
        return Err(DiskError::corrupt(source, Some(metadata.len()), reason));
    }
    if !is_table && measure(&source)?.crc32c != file.crc32c {
        return Err(DiskError::corrupt(source, None, "the checksum does not match"));
    }

    let destination = target.join(&file.name);
    // Tables are immutable, so a hard link is enough; RocksDB may append to other files.
    if is_table && fs::hard_link(&source, &destination).is_ok() {
        return Ok(());
    }

    fs::copy(&source, &destination).map_err(DiskError::io(&destination))?;
    let handle = fs::File::open(&destination).map_err(DiskError::io(&destination))?;
    handle.sync_all().map_err(DiskError::io(&destination))
}
