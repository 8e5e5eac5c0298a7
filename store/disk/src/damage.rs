//! Corruption detected while a keyspace is open.
//!
//! Above [`Options::verify_bytes_max`](crate::Options::verify_bytes_max), tables are opened without full verification,
//! and a disk may corrupt them at any time. A read of a corrupt block fails, but the member would keep running until a
//! RocksDB compaction reaches the block; RocksDB then rejects writes and the member stops. So the database records
//! corruption errors and [`Keyspace::damage`] reports them while there is still time to replace the member.
//! [`Unverified`] finds corruption in data that is not read.

use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use crate::marker::TableSum;
use crate::{DiskError, Keyspace};

/// A description of the first corruption detected in a database.
#[derive(Clone, Default)]
pub(crate) struct Damage(Arc<OnceLock<Arc<str>>>);

impl Damage {
    /// Records the error if it indicates corruption, and returns it.
    pub(crate) fn note(&self, error: DiskError) -> DiskError {
        if matches!(error, DiskError::Corrupt { .. }) {
            self.0.get_or_init(|| error.to_string().into());
        }
        error
    }
}

impl Keyspace {
    /// The first corruption detected since the keyspace was opened: file, offset and cause. Installing a checkpoint
    /// clears it.
    pub fn damage(&self) -> Option<Arc<str>> {
        self.view().database().damage().0.get().cloned()
    }

    /// The tables whose checksums have not been verified since startup; `None` if [`Keyspace::open`] verified
    /// everything.
    pub fn unverified(&self) -> Option<Unverified> {
        // While the marker is locked, the database cannot be replaced.
        let marker = self.marker.lock();
        let view = self.view();
        if view.database().disk_bytes().is_ok_and(|bytes| bytes <= self.options.verify_bytes_max) {
            return None;
        }
        let dir = view.database().dir();
        let tables = marker.tables.iter().map(|(name, sum)| (dir.join(name), *sum)).collect();
        Some(Unverified { tables, reading: None, damage: view.database().damage().clone() })
    }
}

/// Tables that are verified incrementally in the background.
pub struct Unverified {
    /// The remaining tables.
    tables: Vec<(PathBuf, TableSum)>,
    reading: Option<Reading>,
    /// Their database's corruption record.
    damage: Damage,
}

/// A table that is being read.
struct Reading {
    path: PathBuf,
    file: fs::File,
    expected: TableSum,
    /// The size and checksum so far.
    found: TableSum,
}

impl Unverified {
    /// Verifies up to `bytes_max` more bytes, which must not be 0. Returns whether more may remain.
    ///
    /// # Errors
    /// [`DiskError::Corrupt`] for a table that is corrupt or unreadable, and [`DiskError::Io`] for one that cannot be
    /// opened. The next call continues with the next table.
    pub fn read_on(&mut self, bytes_max: usize) -> Result<bool, DiskError> {
        let mut reading = match self.reading.take() {
            Some(reading) => reading,
            None => {
                let Some((path, expected)) = self.tables.pop() else { return Ok(false) };
                match fs::File::open(&path) {
                    Ok(file) => Reading { path, file, expected, found: TableSum { size_bytes: 0, crc32c: 0 } },
                    // Compacted away since.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
                    Err(source) => return Err(DiskError::Io { path, source }),
                }
            }
        };

        let mut bytes = Vec::with_capacity(bytes_max);
        let read = (&reading.file).take(bytes_max as u64).read_to_end(&mut bytes);
        if let Err(error) = read {
            if error.kind() == io::ErrorKind::OutOfMemory {
                return Err(DiskError::Io { path: reading.path, source: error });
            }
            // The file opened, so this is a media error.
            return Err(self.damage.note(DiskError::corrupt(reading.path, None, format!("cannot be read: {error}"))));
        }

        reading.found.crc32c = crc32c::crc32c_append(reading.found.crc32c, &bytes);
        reading.found.size_bytes += bytes.len() as u64;
        if bytes.len() == bytes_max {
            self.reading = Some(reading);
        } else if reading.found != reading.expected {
            let error = DiskError::corrupt(reading.path, None, "SST file checksum mismatch");
            return Err(self.damage.note(error));
        }
        Ok(true)
    }
}
