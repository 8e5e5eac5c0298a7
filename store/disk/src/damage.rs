//! Damage that is found while a keyspace is open.
//!
//! Above [`Options::verify_bytes_max`](crate::Options::verify_bytes_max) tables are opened without being read through, and a disk may
//! change them at any time. Who reads a damaged block later gets an error, and the member would go on as if nothing were, until RocksDB
//! merges the block: then it takes no writes any more, and the member stops. So an open database notes what its errors say, and
//! [`Keyspace::damage`] tells, while there is time to replace the member. What nobody reads, [`Unverified`] finds.

use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use crate::marker::TableSum;
use crate::{DiskError, Keyspace};

/// The first damage that anybody has met in a database, in words.
#[derive(Clone, Default)]
pub(crate) struct Damage(Arc<OnceLock<Arc<str>>>);

impl Damage {
    /// Notes an error if it is for damage, and hands it on.
    pub(crate) fn note(&self, error: DiskError) -> DiskError {
        if matches!(error, DiskError::Corrupt { .. }) {
            self.0.get_or_init(|| error.to_string().into());
        }
        error
    }
}

impl Keyspace {
    /// The first damage that anybody has met in this keyspace's files since it was opened: which file, where, and what is wrong. A
    /// checkpoint that takes the files' place takes it away.
    pub fn damage(&self) -> Option<Arc<str>> {
        self.view().database().damage().0.get().cloned()
    }

    /// The tables that nobody has compared with their checksums since the start; `None` where [`Keyspace::open`] has read everything.
    pub fn unverified(&self) -> Option<Unverified> {
        // As long as it is held, the database stays the one that it is about.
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

/// Tables that are read through beside all other work, a little at a time.
pub struct Unverified {
    /// Those to come.
    tables: Vec<(PathBuf, TableSum)>,
    reading: Option<Reading>,
    /// That of their database.
    damage: Damage,
}

/// A table that is being read.
struct Reading {
    path: PathBuf,
    file: fs::File,
    expected: TableSum,
    /// What was read so far.
    found: TableSum,
}

impl Unverified {
    /// Reads on, up to `bytes_max` bytes, which must not be 0; whether there may be more to read.
    ///
    /// # Errors
    /// [`DiskError::Corrupt`] for a table that is not what was written or cannot be read, and [`DiskError::Io`] for one that cannot be
    /// opened. The next call goes on with the next table.
    pub fn read_on(&mut self, bytes_max: usize) -> Result<bool, DiskError> {
        let mut reading = match self.reading.take() {
            Some(reading) => reading,
            None => {
                let Some((path, expected)) = self.tables.pop() else { return Ok(false) };
                match fs::File::open(&path) {
                    Ok(file) => Reading { path, file, expected, found: TableSum { size_bytes: 0, crc32c: 0 } },
                    // Merged into others since.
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
            // It was opened: this is the disk's answer.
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
