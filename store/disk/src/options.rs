use std::sync::Arc;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DataBlockIndexType, Env, WriteBufferManager,
};

use crate::compaction_listener::{self, CompactionListener};

/// Bytes of table blocks that are kept in memory, indexes and filters included, for all column families together.
pub const BLOCK_CACHE_BYTES: usize = 16 * 1024 * 1024;

/// Bytes of commits in memory, for all column families together, at which a flush begins. With the number of write buffers it also bounds
/// what Raft has to apply again after a crash.
pub const WRITE_BUFFERS_BYTES: usize = 16 * 1024 * 1024;

/// Bytes of one column family's write buffer.
const WRITE_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// Write buffers of one column family, those that wait for a flush included; when all wait, so do writes. With RocksDB's own two, 26,000 puts
/// a second stood still about once a second, and the slowest of a thousand took five times as long. A small disk keeps two: it has no
/// room for larger flushes.
const WRITE_BUFFERS_MAX: i32 = 3;

/// Steps in which a write buffer grows. Six columns have one each, and most of them little in it.
const WRITE_BUFFER_BLOCK_BYTES: usize = 256 * 1024;

/// A directory of up to this many bytes is read through when it is opened, every block against its checksum.
pub const VERIFY_BYTES_MAX_DEFAULT: u64 = 256 * 1024 * 1024;

/// Bytes of one table, and how many tables' worth the first level has that others are merged into: RocksDB's own
/// defaults. See [`Options::table_bytes_max`].
pub const TABLE_BYTES_MAX: u64 = 64 * 1024 * 1024;
const FIRST_LEVEL_TABLES: u64 = 4;

/// Tables that one merge may read and write where tables are small. RocksDB's own default is 25: more than a small disk that
/// is nearly full has room for.
const MERGE_TABLES_MAX: u64 = 10;
/// That bound leaves new tables out: all there are may be merged at once, and where merges are starved of processor time, they pile up.
/// So writes wait earlier there, and one merge runs at a time. Three at a time could take more than is kept free of new values: a disk of
/// 256 MB once ran full with 130 MB of values on it.
const SMALL_DISK_SLOWDOWN: i32 = 6;
const SMALL_DISK_STOP: i32 = 8;
const SMALL_DISK_JOBS_MAX: i32 = 2;

/// Bytes of a table that a merge of `by_revision` writes, at most. Where a removal ends in the middle of a table, the rest of it is written anew.
const HISTORY_TABLE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Tables that one merge of `by_revision` should read, on any disk. A new table has removals at the history's one end and puts at the other,
/// and so spans all of it. RocksDB moves such a table down as it is, and next merges it with all that it spans: 750 MB were written anew to
/// remove 36. Where it spans more than this bound, it is cut into its two ends first (`Compaction::IsTrivialMove`).
const HISTORY_MERGE_TABLES_MAX: u64 = 2;
/// Such a table also spans the whole first level that it is merged into, which would be written anew at every flush while versions are removed.
/// So that level is too small to keep a flushed table. Tables without removals sink through any number of levels without being read.
const HISTORY_FIRST_LEVEL_BYTES_MAX: u64 = 2 * 1024 * 1024;
/// On a small disk it has no more than this part of a table.
const HISTORY_FIRST_LEVEL_PART: u64 = 2;

/// Where compaction is inline, this many new tables of a column family are worth it: RocksDB's own default.
pub(crate) const INLINE_COMPACTION_TABLES: u64 = 4;

/// Files RocksDB keeps open.
const OPEN_FILES_MAX: i32 = 1_024;

/// Bytes of a new table that are gathered, handed to the kernel, and written out by it at a time. Left to itself it keeps a whole table in the
/// page cache, and the log's next fsync waits for all of it: compacting a history took writes from 3 to 77 ms at the 99th percentile.
///
/// Writes feel how much is done in one go, not how much in a second. RocksDB's own buffer of 1 MiB makes bursts of that size at any rate.
const TABLE_PIECE_BYTES: u64 = 64 * 1024;
/// Bytes of a table that a merge reads at a time; RocksDB's own default is 2 MiB.
const MERGE_READ_BYTES: usize = 256 * 1024;

/// Bytes a second that flushes and merges may write at most. Where less will do, RocksDB spreads the work over time, down to a
/// twentieth of this, and the log's fsyncs find the disk free: beside two writers of 80 MB a second they took 74 ms at the 99th
/// percentile, beside two of 32 a third of that. It begins with half, and allows more by no more than a twentieth every hundred periods
/// (`GenericRateLimiter::TuneLocked`), so that the least must be enough for a load that begins suddenly.
const TABLE_BYTES_PER_SECOND_MAX: i64 = 512 * 1024 * 1024;
/// What one period allows is written in one go: 100 kB at the least rate.
const TABLE_RATE_PERIOD_MICROS: i64 = 4_000;
/// A merge goes before a flush once in so many times.
const FLUSHES_FIRST: i32 = 10;

/// RocksDB's threads: a quarter for flushes, the others for merges. With one for merges, a long one of the values kept the small
/// columns waiting until they had too many tables, and all writes with them.
const BACKGROUND_JOBS_MAX: i32 = 4;

/// RocksDB's own log files that are kept, and their size.
const INFO_LOG_FILES_MAX: usize = 2;
const INFO_LOG_FILE_BYTES_MAX: usize = 1024 * 1024;

/// A manifest beyond this size is written anew.
const MANIFEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Of this many consecutive entries, that many deletions make a table worth compacting, so that compacted history
/// gives its space back soon.
const DELETIONS_WINDOW_ENTRIES: usize = 4_096;
const DELETIONS_IN_WINDOW_MIN: usize = 2_048;

/// New tables that are merged at once, and how many there may be before writes are slowed down and stopped. Keys are written in no
/// order, so every merge writes nearly all of them anew: with RocksDB's own 4, merges wrote as much as everything else together.
/// More tables are more places to look for a key, and little is read of the history.
const TABLES_MERGED: i32 = 12;
const TABLES_SLOWDOWN: i32 = 48;
const TABLES_STOP: i32 = 64;
/// The same for columns without values. All columns are flushed together, so that these get as many tables, but small ones.
const SMALL_TABLES_SLOWDOWN: i32 = 4 * TABLES_SLOWDOWN;
const SMALL_TABLES_STOP: i32 = 4 * TABLES_STOP;

/// How tables are compressed, by level. The first level's are read again soon, to be merged: packing and unpacking them costs more
/// than the bytes it saves.
const COMPRESSION: [DBCompressionType; 7] = {
    let mut levels = [DBCompressionType::Lz4; 7];
    levels[0] = DBCompressionType::None;
    levels
};

/// Share of a write buffer that its key filter may take.
const MEMTABLE_FILTER_RATIO: f64 = 0.05;

/// Keys per hash bucket in a block of current values.
const DATA_BLOCK_HASH_RATIO: f64 = 0.75;

/// How to open a keyspace.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster this keyspace belongs to: noted in a new directory, compared in an old one; 0 is not compared.
    pub cluster_id: u64,
    /// Bytes of table blocks kept in memory.
    pub block_cache_bytes: usize,
    /// Up to this size every block is checked at open. Larger directories are checked file by file (presence, size,
    /// footer), and block by block as they are read.
    pub verify_bytes_max: u64,
    /// Whether tables are merged only while the keyspace is made durable, by whoever does that, and not by threads in
    /// their own time. For simulations: the same calls then make the same files.
    pub compacts_inline: bool,
    /// Bytes of one table. All else that decides how much room a merge of tables needs follows from it, so that on a
    /// small disk a merge needs no more than a small part of it.
    pub table_bytes_max: u64,
    /// Who is told of tables before they are deleted.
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
    // One thread writes: its inserts need no atomic instructions, and one in order continues where the last one ended.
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
    // Merges can wait for a moment and writes cannot: where cores are few, merges get what is left of them. Flushes keep theirs.
    let mut environment = Env::new().expect("RocksDB's default environment is always available");
    environment.lower_thread_pool_cpu_priority();
    options.set_env(&environment);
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
    // A table's index is hundreds of kilobytes, and is compressed: in a cache that does not hold all indexes, looking up one
    // key would read and unpack one whole. In parts of a block's size, it reads a part.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_top_level_index_and_filter(true);
    if column != Column::ByRevision {
        // There, whatever is looked for is there, and in no more than one table.
        table.set_bloom_filter(10.0, false);
    }
    let mut options = rocksdb::Options::default();
    if column == Column::Current {
        // Most puts make no new key, and a put's first question is for the version before it: without a filter it
        // would search every write buffer.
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
        // RocksDB moves a table to another level as it is only if that is compressed alike, and those of `by_revision` need no more.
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
