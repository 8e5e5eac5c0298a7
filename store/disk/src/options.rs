use std::sync::Arc;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DataBlockIndexType, WriteBufferManager,
};

use crate::compaction_listener::{self, CompactionListener};

/// The block cache size, including indexes and filters, shared by all column families.
pub const BLOCK_CACHE_BYTES: usize = 16 * 1024 * 1024;

/// The total memtable size of all column families that triggers a flush. With the number of write buffers, it also
/// bounds what Raft replays after a crash.
pub const WRITE_BUFFERS_BYTES: usize = 16 * 1024 * 1024;

/// Bytes of one column family's write buffer.
const WRITE_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// Write buffers per column family, including those waiting for a flush; writes stall when all are waiting. With
/// RocksDB's default of two, 26,000 puts a second stalled about once a second and p99.9 was five times as high. A small
/// disk keeps two, since it has no space for larger flushes.
const WRITE_BUFFERS_MAX: i32 = 3;

/// The arena block size of a write buffer. Each of the six column families has one, mostly almost empty.
const WRITE_BUFFER_BLOCK_BYTES: usize = 256 * 1024;

/// A directory up to this size has every block checksum verified at open.
pub const VERIFY_BYTES_MAX_DEFAULT: u64 = 256 * 1024 * 1024;

/// The table size, and the size of the base level in tables: RocksDB's defaults. See [`Options::table_bytes_max`].
pub const TABLE_BYTES_MAX: u64 = 64 * 1024 * 1024;
const FIRST_LEVEL_TABLES: u64 = 4;

/// Tables that one RocksDB compaction may read and write when tables are small. The default of 25 does not fit on a
/// small, nearly full disk.
const MERGE_TABLES_MAX: u64 = 10;
/// That limit does not apply to level 0, whose tables may all be compacted at once and pile up when compactions lack
/// CPU time. So on a small disk writes stall earlier and only one compaction runs at a time. Three could exceed the
/// free space reserve: a 256 MB disk once filled up with 130 MB of values.
const SMALL_DISK_SLOWDOWN: i32 = 6;
const SMALL_DISK_STOP: i32 = 8;
const SMALL_DISK_JOBS_MAX: i32 = 2;

/// The maximum size of a table written by a compaction of `by_revision`. When a removal ends inside a table, the rest
/// of it is rewritten.
const HISTORY_TABLE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Tables that one compaction of `by_revision` should read, on any disk. A new table has deletions at one end of the
/// history and puts at the other, so it overlaps everything. RocksDB moves it down unchanged and then compacts it with
/// all that it overlaps: 750 MB were rewritten to remove 36. If it overlaps more than this limit, it is first split
/// into its two ends (`Compaction::IsTrivialMove`).
const HISTORY_MERGE_TABLES_MAX: u64 = 2;
/// Such a table also overlaps the whole base level, which would be rewritten at every flush while versions are being
/// removed. So that level is too small to hold a flushed table. Tables without deletions move down through the levels
/// without being read.
const HISTORY_FIRST_LEVEL_BYTES_MAX: u64 = 2 * 1024 * 1024;
/// On a small disk the base level is at most this fraction of a table.
const HISTORY_FIRST_LEVEL_PART: u64 = 2;

/// With inline compaction, the number of level 0 tables that triggers one: RocksDB's default.
pub(crate) const INLINE_COMPACTION_TABLES: u64 = 4;

/// Files RocksDB keeps open.
const OPEN_FILES_MAX: i32 = 1_024;

/// Bytes of a new table that are buffered, written and synced at a time. By default the kernel keeps a whole table in
/// the page cache and the log's next fsync waits for all of it: compacting a history raised write p99 from 3 to 77 ms.
///
/// Write latency depends on burst size, not on throughput. RocksDB's default buffer of 1 MiB causes bursts of that size
/// at any rate.
const TABLE_PIECE_BYTES: u64 = 64 * 1024;
/// Compaction readahead; RocksDB's default is 2 MiB.
const MERGE_READ_BYTES: usize = 256 * 1024;

/// The upper limit of the auto-tuned write rate for flushes and compactions. RocksDB lowers the rate to as little as a
/// twentieth of this, which leaves the disk free for the log's fsyncs: their p99 was 74 ms beside two writers at 80
/// MB/s, and a third of that at 32 MB/s. The rate starts at half and rises by at most 5% every hundred periods
/// (`GenericRateLimiter::TuneLocked`), so the minimum must suffice for a sudden load.
const TABLE_BYTES_PER_SECOND_MAX: i64 = 512 * 1024 * 1024;
/// One period's allowance is written in one burst: 100 kB at the minimum rate.
const TABLE_RATE_PERIOD_MICROS: i64 = 4_000;
/// Rate limiter fairness: a compaction goes before a flush once in this many times.
const FLUSHES_FIRST: i32 = 10;

/// RocksDB's background threads: a quarter for flushes, the rest for compactions. With one compaction thread, a long
/// compaction of the values starved the small column families until they stalled all writes. They keep the normal CPU
/// priority: at a lower one they starve on a busy machine, and RocksDB then stops all writes until level 0 has shrunk.
const BACKGROUND_JOBS_MAX: i32 = 4;

/// The number and size of RocksDB's info log files.
const INFO_LOG_FILES_MAX: usize = 2;
const INFO_LOG_FILE_BYTES_MAX: usize = 1024 * 1024;

/// A manifest larger than this is rewritten.
const MANIFEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A table is marked for compaction if a window of this many entries has that many deletions, so that compacted history
/// is reclaimed soon.
const DELETIONS_WINDOW_ENTRIES: usize = 4_096;
const DELETIONS_IN_WINDOW_MIN: usize = 2_048;

/// Level 0 triggers for compaction, write slowdown and write stop. Keys are written in random order, so every
/// compaction rewrites nearly all of them: with RocksDB's default of 4, compactions wrote as much as everything else
/// together. More tables mean more places to search, but the history is rarely read.
const TABLES_MERGED: i32 = 12;
const TABLES_SLOWDOWN: i32 = 48;
const TABLES_STOP: i32 = 64;
/// The same for column families without values. All are flushed together, so these get as many tables, but small ones.
const SMALL_TABLES_SLOWDOWN: i32 = 4 * TABLES_SLOWDOWN;
const SMALL_TABLES_STOP: i32 = 4 * TABLES_STOP;

/// Compression by level. Level 0 tables are soon read again for compaction, so compressing them costs more than it
/// saves.
const COMPRESSION: [DBCompressionType; 7] = {
    let mut levels = [DBCompressionType::Lz4; 7];
    levels[0] = DBCompressionType::None;
    levels
};

/// The share of a write buffer used for its Bloom filter.
const MEMTABLE_FILTER_RATIO: f64 = 0.05;

/// Keys per hash bucket in a block of current values.
const DATA_BLOCK_HASH_RATIO: f64 = 0.75;

/// How to open a keyspace.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster ID: recorded in a new directory and checked in an existing one; 0 skips the check.
    pub cluster_id: u64,
    /// The block cache size in bytes.
    pub block_cache_bytes: usize,
    /// Up to this size every block is verified at open. In larger directories only each file's presence, size and
    /// footer are checked, and blocks are verified when read.
    pub verify_bytes_max: u64,
    /// Whether RocksDB compactions run synchronously in `make_durable` instead of on background threads. Makes the
    /// files deterministic for the simulator.
    pub compacts_inline: bool,
    /// The table size in bytes. All other limits on a compaction's temporary space derive from it, so that a compaction
    /// needs only a small part of a small disk.
    pub table_bytes_max: u64,
    /// Notified of tables before they are deleted.
    pub replaced_tables: Option<Arc<dyn CompactionListener>>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            cluster_id: 0,
            block_cache_bytes: BLOCK_CACHE_BYTES,
            verify_bytes_max: VERIFY_BYTES_MAX_DEFAULT,
            compacts_inline: false,
            table_bytes_max: TABLE_BYTES_MAX,
            replaced_tables: None,
        }
    }
}

impl Options {
    fn is_on_small_disk(&self) -> bool {
        self.table_bytes_max < TABLE_BYTES_MAX
    }
}

/// The column families.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Column {
    Current,
    ByRevision,
    Waypoints,
    Leases,
    LeaseKeys,
    Meta,
}

impl Column {
    pub(crate) const ALL: [Column; 6] =
        [Column::Current, Column::ByRevision, Column::Waypoints, Column::Leases, Column::LeaseKeys, Column::Meta];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Column::Current => "current",
            Column::ByRevision => "by_revision",
            Column::Waypoints => "waypoints",
            Column::Leases => "leases",
            Column::LeaseKeys => "lease_keys",
            Column::Meta => "meta",
        }
    }
}

pub(crate) fn database_options(create: bool, keyspace: &Options) -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    options.set_paranoid_checks(true);

    // Commits bypass the write-ahead log, so all column families must reach the disk at the same commit.
    options.set_atomic_flush(true);
    // There is one writer, so inserts need no atomics and sequential inserts can use a hint.
    options.set_allow_concurrent_memtable_write(false);

    options.set_write_buffer_manager(&WriteBufferManager::new_write_buffer_manager(WRITE_BUFFERS_BYTES, false));
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_max_background_jobs(if keyspace.is_on_small_disk() {
        SMALL_DISK_JOBS_MAX
    } else {
        BACKGROUND_JOBS_MAX
    });

    options.set_writable_file_max_buffer_size(TABLE_PIECE_BYTES);
    options.set_bytes_per_sync(TABLE_PIECE_BYTES);
    options.set_compaction_readahead_size(MERGE_READ_BYTES);
    options.set_auto_tuned_ratelimiter(TABLE_BYTES_PER_SECOND_MAX, TABLE_RATE_PERIOD_MICROS, FLUSHES_FIRST);

    options.set_keep_log_file_num(INFO_LOG_FILES_MAX);
    options.set_max_log_file_size(INFO_LOG_FILE_BYTES_MAX);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    options.set_stats_dump_period_sec(0);

    if let Some(listener) = &keyspace.replaced_tables {
        compaction_listener::listen(&mut options, Arc::clone(listener));
    }
    options
}

pub(crate) fn column_options(column: Column, cache: &Cache, keyspace: &Options) -> rocksdb::Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);

    // A table's index is hundreds of kilobytes and compressed. If the cache cannot hold all indexes, one lookup would
    // read and decompress a whole index. A partitioned index needs only one block.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_top_level_index_and_filter(true);

    if column != Column::ByRevision {
        // In `by_revision`, every key looked up exists, and in only one table.
        table.set_bloom_filter(10.0, false);
    }

    let mut options = rocksdb::Options::default();
    if column == Column::Current {
        // Every put first looks up the previous version, which usually exists. Without a filter it would search every
        // write buffer.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_RATIO);
        table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        table.set_data_block_hash_ratio(DATA_BLOCK_HASH_RATIO);
    }

    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES.min(keyspace.table_bytes_max as usize));
    options.set_arena_block_size(WRITE_BUFFER_BLOCK_BYTES);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_disable_auto_compactions(keyspace.compacts_inline);
    options.set_target_file_size_base(keyspace.table_bytes_max);
    options.set_max_bytes_for_level_base(keyspace.table_bytes_max * FIRST_LEVEL_TABLES);

    if keyspace.is_on_small_disk() {
        options.set_max_compaction_bytes(keyspace.table_bytes_max * MERGE_TABLES_MAX);
        if matches!(column, Column::Current | Column::ByRevision) {
            options.set_level_zero_slowdown_writes_trigger(SMALL_DISK_SLOWDOWN);
            options.set_level_zero_stop_writes_trigger(SMALL_DISK_STOP);
        }
    } else {
        options.set_max_write_buffer_number(WRITE_BUFFERS_MAX);
        options.set_level_zero_file_num_compaction_trigger(TABLES_MERGED);
        let (slowdown, stop) = match column {
            Column::Current | Column::ByRevision => (TABLES_SLOWDOWN, TABLES_STOP),
            _ => (SMALL_TABLES_SLOWDOWN, SMALL_TABLES_STOP),
        };
        options.set_level_zero_slowdown_writes_trigger(slowdown);
        options.set_level_zero_stop_writes_trigger(stop);
        // RocksDB does a trivial move only between levels with the same compression, and `by_revision` relies on
        // trivial moves.
        if column != Column::ByRevision {
            options.set_compression_per_level(&COMPRESSION);
        }
    }

    if column == Column::ByRevision {
        let table_bytes = keyspace.table_bytes_max.min(HISTORY_TABLE_BYTES_MAX);
        options.set_target_file_size_base(table_bytes);
        options.set_max_compaction_bytes(table_bytes * HISTORY_MERGE_TABLES_MAX);
        options.set_max_bytes_for_level_base(HISTORY_FIRST_LEVEL_BYTES_MAX.min(table_bytes / HISTORY_FIRST_LEVEL_PART));
    }

    if matches!(column, Column::ByRevision | Column::Waypoints) {
        options.add_compact_on_deletion_collector_factory(DELETIONS_WINDOW_ENTRIES, DELETIONS_IN_WINDOW_MIN, 0.0);
    }
    options
}
