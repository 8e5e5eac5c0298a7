use std::ffi::CStr;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rocksdb::{
    AsRawPtr, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBRawIteratorWithThreadMode, ErrorKind, FlushOptions,
    IteratorMode, ReadOptions, ReadTier, WaitForCompactOptions, WriteBatch, WriteOptions,
};

use crate::DiskError;
use crate::changed_keys::ChangedKeys;
use crate::count_index::CountIndex;
use crate::counts::Counts;
use crate::damage::Damage;
use crate::marker::{TableSum, Tables};
use crate::options::{BLOCK_CACHE_BYTES, Column, INLINE_COMPACTION_TABLES, Options, column_options, database_options};
use crate::state::{STATE_NAME, State};
use crate::value_cache::ValueCache;

/// Bytes read at a time while a file is checked.
const READ_BUFFER_BYTES: usize = 256 * 1024;

/// RocksDB rewrites an old bottommost table to zero its sequence numbers. Tables of `by_revision` reach that level
/// immediately, so all values would be written twice: 10% of CPU time under puts. After an hour most have been removed
/// by compaction.
const REWRITE_DELAY_NAME: &str = "bottommost_file_compaction_delay";
const REWRITE_DELAY_SECONDS: &str = "3600";

/// RocksDB's property for the number of level 0 tables.
const NUM_FILES_AT_LEVEL_0: &str = "rocksdb.num-files-at-level0";

/// An open RocksDB directory. Once replaced, it is removed when its last view is dropped.
pub(crate) struct Database {
    dir: PathBuf,
    replaced: AtomicBool,
    value_cache: ValueCache,
    counts: Counts,
    count_index: CountIndex,
    changed_keys: Mutex<ChangedKeys>,
    damage: Damage,
    /// `None` only while dropping.
    db: Option<DB>,
}

impl Database {
    pub(crate) fn open(dir: &Path, create: bool, options: &Options) -> Result<Database, DiskError> {
        let columns = descriptors(options);
        let db = DB::open_cf_descriptors(&database_options(create, options), dir, columns)
            .map_err(|error| DiskError::engine(dir, error))?;
        let database = Database::around(dir, db);
        database.delay_rewrites(REWRITE_DELAY_SECONDS)?;
        Ok(database)
    }

    fn delay_rewrites(&self, seconds: &str) -> Result<(), DiskError> {
        let set = self.db().set_options_cf(self.column(Column::ByRevision), &[(REWRITE_DELAY_NAME, seconds)]);
        set.map_err(|error| self.error(error))
    }

    /// Rewrites the tables whose rewrite was delayed, dropping deleted data that a snapshot still pinned earlier.
    pub(crate) fn rewrite_now(&self, time_max: Duration) -> Result<(), DiskError> {
        self.delay_rewrites("0")?;
        let mut options = WaitForCompactOptions::default();
        options.set_timeout(u64::try_from(time_max.as_micros()).unwrap_or(u64::MAX));
        let settled = self.db().wait_for_compact(&options);
        self.delay_rewrites(REWRITE_DELAY_SECONDS)?;
        match settled {
            Err(error) if error.kind() != ErrorKind::TimedOut => Err(self.error(error)),
            _ => Ok(()),
        }
    }

    /// Opens a directory that must not be modified, such as a checkpoint.
    pub(crate) fn open_read_only(dir: &Path, block_cache_bytes: usize) -> Result<Database, DiskError> {
        let options = Options { block_cache_bytes, compacts_inline: true, ..Options::default() };
        let db =
            DB::open_cf_descriptors_read_only(&database_options(false, &options), dir, descriptors(&options), false)
                .map_err(|error| DiskError::engine(dir, error))?;
        Ok(Database::around(dir, db))
    }

    fn around(dir: &Path, db: DB) -> Database {
        Database {
            dir: dir.to_owned(),
            replaced: AtomicBool::new(false),
            value_cache: ValueCache::new(),
            counts: Counts::default(),
            count_index: CountIndex::default(),
            changed_keys: Mutex::default(),
            damage: Damage::default(),
            db: Some(db),
        }
    }

    /// The cache of recently written values.
    pub(crate) fn value_cache(&self) -> &ValueCache {
        &self.value_cache
    }

    /// The cache of large range counts.
    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// The index of key counts per block.
    pub(crate) fn count_index(&self) -> &CountIndex {
        &self.count_index
    }

    /// The keys of the revisions that watchers have read.
    pub(crate) fn changed_keys(&self) -> &Mutex<ChangedKeys> {
        &self.changed_keys
    }

    /// Corruption detected in its files.
    pub(crate) fn damage(&self) -> &Damage {
        &self.damage
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn db(&self) -> &DB {
        self.db.as_ref().expect("the database is there until it is dropped")
    }

    pub(crate) fn column(&self, column: Column) -> &ColumnFamily {
        self.db().cf_handle(column.name()).expect("a database is opened with all its column families")
    }

    pub(crate) fn error(&self, error: rocksdb::Error) -> DiskError {
        self.damage.note(DiskError::engine(&self.dir, error))
    }

    /// The error for records that pass RocksDB's checksums but are inconsistent or missing.
    pub(crate) fn corrupt(&self, reason: impl Into<String>) -> DiskError {
        self.damage.note(DiskError::corrupt(&self.dir, None, reason))
    }

    /// The error for an entry that passes RocksDB's checksums but cannot be decoded.
    pub(crate) fn malformed(&self, column: Column) -> DiskError {
        self.corrupt(format!("a record in column family {} is malformed", column.name()))
    }

    /// Writes a batch. During a RocksDB write stall it blocks if `waits` is set, and otherwise fails with
    /// [`DiskError::WouldWait`].
    pub(crate) fn write(&self, batch: WriteBatch, waits: bool) -> Result<(), DiskError> {
        let mut options = WriteOptions::default();
        options.set_no_slowdown(!waits);
        // The Raft log replays what a crash loses; see the crate documentation.
        options.disable_wal(true);
        self.db().write_opt(batch, &options).map_err(|error| match error.kind() {
            ErrorKind::Incomplete if !waits => DiskError::WouldWait,
            _ => self.error(error),
        })
    }

    /// Fails while RocksDB is stopped for lack of disk space. Whatever flushes must ask first: RocksDB would queue the flush, fail
    /// it and then sleep for a second, and it resumes only once that queue is empty (`DBImpl::ResumeImpl`). So a caller that
    /// retried more often would keep it stopped for good.
    pub(crate) fn check_not_full(&self) -> Result<(), DiskError> {
        match self.write(WriteBatch::default(), false) {
            Err(error) if error.is_full() => Err(error),
            _ => Ok(()),
        }
    }

    /// Flushes all commits so far, atomically across column families.
    pub(crate) fn flush(&self) -> Result<(), DiskError> {
        self.check_not_full()?;

        let columns = Column::ALL.map(|column| self.column(column));
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db().flush_cfs_opt(&columns, &options).map_err(|error| self.error(error))
    }

    /// Synchronously compacts column families that have enough new tables.
    pub(crate) fn compact_inline(&self) -> Result<(), DiskError> {
        for column in Column::ALL.map(|column| self.column(column)) {
            let new =
                self.db().property_int_value_cf(column, NUM_FILES_AT_LEVEL_0).map_err(|error| self.error(error))?;
            if new.is_some_and(|new| new >= INLINE_COMPACTION_TABLES) {
                self.db().compact_range_cf(column, None::<&[u8]>, None::<&[u8]>);
            }
        }
        self.settle()
    }

    /// Waits for RocksDB's background work, including the deletion of replaced tables.
    pub(crate) fn settle(&self) -> Result<(), DiskError> {
        self.db().wait_for_compact(&WaitForCompactOptions::default()).map_err(|error| self.error(error))
    }

    pub(crate) fn read_state(&self, tier: ReadTier) -> Result<Option<State>, DiskError> {
        let mut options = ReadOptions::default();
        options.set_read_tier(tier);
        let found = self
            .db()
            .get_pinned_cf_opt(self.column(Column::Meta), STATE_NAME, &options)
            .map_err(|error| self.error(error))?;
        found.map(|bytes| self.parse_state(&bytes)).transpose()
    }

    pub(crate) fn parse_state(&self, bytes: &[u8]) -> Result<State, DiskError> {
        bincode::deserialize(bytes).map_err(|_| self.malformed(Column::Meta))
    }

    /// Checks that an iterator stopped at the end of its range and not on an error.
    pub(crate) fn finished(&self, iterator: &DBRawIteratorWithThreadMode<'_, DB>) -> Result<(), DiskError> {
        iterator.status().map_err(|error| self.error(error))
    }

    /// Verifies all checksums: first all blocks of all live tables, including filters, properties and indexes, then
    /// every record.
    pub(crate) fn verify(&self) -> Result<(), DiskError> {
        self.verify_blocks()?;
        for column in Column::ALL {
            let mut options = ReadOptions::default();
            options.set_verify_checksums(true);
            options.fill_cache(false);
            for entry in self.db().iterator_cf_opt(self.column(column), options, IteratorMode::Start) {
                entry.map_err(|error| self.error(error))?;
            }
        }
        Ok(())
    }

    /// Verifies the block checksums of every live table, including blocks that record reads do not need: RocksDB
    /// silently treats a corrupt filter or properties block as missing. It skips the partitions of a partitioned
    /// filter; corruption there costs reads but cannot produce a wrong value.
    fn verify_blocks(&self) -> Result<(), DiskError> {
        let mut failed = ptr::null_mut();
        // SAFETY: the database is open while `self` is borrowed, and `failed` receives the message pointer.
        unsafe { librocksdb_sys::rocksdb_verify_checksum(self.db().as_raw_ptr(), &raw mut failed) };
        if failed.is_null() {
            return Ok(());
        }
        // SAFETY: RocksDB stored a string there that we now own and must free with its allocator.
        let text = unsafe {
            let text = CStr::from_ptr(failed).to_string_lossy().into_owned();
            librocksdb_sys::rocksdb_free(failed.cast());
            text
        };
        Err(DiskError::unread(&self.dir, text))
    }

    /// The live tables with their checksums. Those in `known` are reused; the others are read once.
    pub(crate) fn sum_tables(&self, known: &Tables) -> Result<Tables, DiskError> {
        let mut tables = Tables::new();
        for file in self.db().live_files().map_err(|error| self.error(error))? {
            let name = file.name.trim_start_matches('/').to_owned();
            let sum = match known.get(&name) {
                Some(sum) => *sum,
                None => match measure(&self.dir.join(&name)) {
                    Ok(sum) => sum,
                    // Compacted away since the list was made.
                    Err(DiskError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                },
            };
            tables.insert(name, sum);
        }
        Ok(tables)
    }

    /// The total size of the directory's files.
    pub(crate) fn disk_bytes(&self) -> Result<u64, DiskError> {
        let mut bytes = 0;
        for entry in fs::read_dir(&self.dir).map_err(DiskError::io(&self.dir))? {
            let entry = entry.map_err(DiskError::io(&self.dir))?;
            match entry.metadata() {
                Ok(metadata) => bytes += metadata.len(),
                // RocksDB deletes files at any time.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(source) => return Err(DiskError::Io { path: entry.path(), source }),
            }
        }
        Ok(bytes)
    }

    /// Marks this database as replaced by another.
    pub(crate) fn mark_replaced(&self) {
        self.replaced.store(true, Ordering::Release);
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        drop(self.db.take());
        if self.replaced.load(Ordering::Acquire)
            && let Err(error) = fs::remove_dir_all(&self.dir)
        {
            // The next open removes what is left.
            tracing::warn!(dir = %self.dir.display(), %error, "failed to remove the replaced keyspace");
        }
    }
}

fn descriptors(options: &Options) -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(options.block_cache_bytes);
    let mut descriptors: Vec<_> = Column::ALL
        .into_iter()
        .map(|column| ColumnFamilyDescriptor::new(column.name(), column_options(column, &cache, options)))
        .collect();
    // RocksDB requires its default column family, which stays empty. Its write buffer size matters, though: after
    // ENOSPC, RocksDB resumes only when the largest write buffer fits on the disk
    // (`SstFileManagerImpl::ReserveDiskBuffer`).
    descriptors.push(ColumnFamilyDescriptor::new("default", column_options(Column::Meta, &cache, options)));
    descriptors
}

/// Verifies the tables of the closed database in `dir` against their recorded checksums. A missing table was compacted
/// away, or RocksDB will report it. Reads at most `bytes_max`.
pub(crate) fn verify_tables(dir: &Path, recorded: &Tables, bytes_max: u64) -> Result<(), DiskError> {
    let reads_all = recorded.values().map(|sum| sum.size_bytes).sum::<u64>() <= bytes_max;
    for (name, expected) in recorded {
        let path = dir.join(name);
        let Ok(metadata) = fs::metadata(&path) else { continue };
        if metadata.len() != expected.size_bytes {
            let reason = format!("truncated or overwritten: expected {} bytes", expected.size_bytes);
            return Err(DiskError::corrupt(path, Some(metadata.len()), reason));
        }
        if reads_all && measure(&path)? != *expected {
            return Err(locate(dir, path));
        }
    }
    Ok(())
}

/// The error for a table with a checksum mismatch, with the offset if RocksDB can locate it.
fn locate(dir: &Path, table: PathBuf) -> DiskError {
    let told = Database::open_read_only(dir, BLOCK_CACHE_BYTES).and_then(|database| database.verify());
    match told {
        Err(DiskError::Corrupt { file, offset: Some(offset), reason }) if file == table => {
            DiskError::corrupt(table, Some(offset), reason)
        }
        _ => DiskError::corrupt(table, None, "SST file checksum mismatch"),
    }
}

/// Computes a file's size and checksum.
pub(crate) fn measure(path: &Path) -> Result<TableSum, DiskError> {
    let mut file = fs::File::open(path).map_err(DiskError::io(path))?;
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    let mut sum = TableSum { size_bytes: 0, crc32c: 0 };
    loop {
        let read = file.read(&mut buffer).map_err(DiskError::io(path))?;
        if read == 0 {
            return Ok(sum);
        }
        sum.crc32c = crc32c::crc32c_append(sum.crc32c, &buffer[..read]);
        sum.size_bytes += u64::try_from(read).unwrap_or(0);
    }
}
