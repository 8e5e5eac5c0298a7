//! A member's storage environment: file system, retention limits and disk space handling.

use std::sync::Arc;

use xebec_store_core::EventLogOptions;
use xebec_store_disk::{CompactionListener, TABLE_BYTES_MAX};
use xebec_store_log::{Files, LocalFiles, LogOptions};

use crate::storage::disk_space::{NoReclaimer, SpaceReclaimer};

/// Applied entries after which the log is purged.
const SNAPSHOT_ENTRIES: u64 = 50_000;
/// Applied command bytes after which the log is purged.
const SNAPSHOT_BYTES: u64 = 48 << 20;
/// Log bytes kept after a purge, for slightly lagging followers.
const LOG_KEPT_BYTES: u64 = 16 << 20;
/// Log bytes kept while a snapshot is being sent. The receiver needs the entries written meanwhile, or it would need
/// snapshot after snapshot.
const LOG_KEPT_SENDING_BYTES: u64 = 4 << 30;

/// On a small disk, each log limit is at most this fraction (1/n) of it. Unflushed data is written again after a crash,
/// and must fit in the startup reserve.
const LOG_DISK_PART: u64 = 32;
/// An SST file is at most this fraction (1/n) of the disk, and at least [`TABLE_BYTES_MIN`]. A RocksDB compaction of
/// ten files must fit in the eighth of the disk that is kept free.
const TABLE_DISK_PART: u64 = 128;
const TABLE_BYTES_MIN: u64 = 2 << 20;

/// Retention limits of the log and the event log.
#[derive(Debug, Clone)]
pub struct Retention {
    /// Applied entries after which the keyspace is made durable and the log purged.
    pub snapshot_entries: u64,
    /// The same, in bytes of commands.
    pub snapshot_bytes: u64,
    /// Bytes of log kept for followers that lag a little.
    pub log_kept_bytes: u64,
    /// The same while a snapshot is sent to one of them, and while one that has just fallen behind is waited for.
    pub log_kept_sending_bytes: u64,
    /// Bytes of one log segment.
    pub segment_bytes_max: u64,
    /// Bytes of log entries kept in memory.
    pub log_cache_bytes_max: usize,
    /// Events kept in memory for watchers.
    pub events: EventLogOptions,
}

impl Default for Retention {
    fn default() -> Self {
        let log = LogOptions::new("");
        Self {
            snapshot_entries: SNAPSHOT_ENTRIES,
            snapshot_bytes: SNAPSHOT_BYTES,
            log_kept_bytes: LOG_KEPT_BYTES,
            log_kept_sending_bytes: LOG_KEPT_SENDING_BYTES,
            segment_bytes_max: log.segment_bytes_max,
            log_cache_bytes_max: log.cache_bytes_max,
            events: EventLogOptions::default(),
        }
    }
}

impl Retention {
    /// Whether the limits are reduced to fit the disk.
    pub(crate) fn is_for_small_disk(&self) -> bool {
        self.log_kept_bytes < LOG_KEPT_BYTES
    }

    /// The default limits, reduced for a small disk.
    fn on_disk(disk_bytes: u64) -> Self {
        let usual = Self::default();
        let part = disk_bytes / LOG_DISK_PART;
        Self {
            snapshot_bytes: usual.snapshot_bytes.min(part),
            log_kept_bytes: usual.log_kept_bytes.min(part),
            log_kept_sending_bytes: usual.log_kept_sending_bytes.min(part),
            segment_bytes_max: usual.segment_bytes_max.min(part),
            ..usual
        }
    }
}

/// The log's file system and the storage limits: the real ones, or the simulator's.
#[derive(Debug, Clone)]
pub struct StorageEnv {
    /// The file system of the log.
    pub log_files: Arc<dyn Files>,
    /// The retention limits.
    pub retention: Retention,
    /// Whether RocksDB compactions run inline after a flush, so that a simulation replays exactly.
    pub compacts_inline: bool,
    /// Maximum size of an SST file.
    pub table_bytes_max: u64,
    /// Notified of SST files before they are deleted.
    pub replaced_tables: Option<Arc<dyn CompactionListener>>,
    /// Frees space on the keyspace's disk.
    pub room: Arc<dyn SpaceReclaimer>,
}

impl Default for StorageEnv {
    fn default() -> Self {
        Self {
            log_files: Arc::new(LocalFiles),
            retention: Retention::default(),
            compacts_inline: false,
            table_bytes_max: TABLE_BYTES_MAX,
            replaced_tables: None,
            room: Arc::new(NoReclaimer),
        }
    }
}

impl StorageEnv {
    /// The environment for a disk of this size, if it is known.
    pub(crate) fn on_disk(disk_bytes: Option<u64>) -> Self {
        match disk_bytes {
            Some(bytes) => Self {
                retention: Retention::on_disk(bytes),
                table_bytes_max: (bytes / TABLE_DISK_PART).clamp(TABLE_BYTES_MIN, TABLE_BYTES_MAX),
                ..Self::default()
            },
            None => Self::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_disk_makes_bounds_smaller() {
        let small = StorageEnv::on_disk(Some(256 << 20));
        assert_eq!((small.retention.snapshot_bytes, small.table_bytes_max), (8 << 20, 2 << 20));
        let large = StorageEnv::on_disk(Some(8 << 30));
        let usual = Retention::default();
        assert_eq!(large.table_bytes_max, TABLE_BYTES_MAX);
        assert_eq!(large.retention.snapshot_bytes, usual.snapshot_bytes);
        assert_eq!(large.retention.segment_bytes_max, usual.segment_bytes_max);
    }
}
