//! The keyspace on disk: RocksDB column families under [`xebec_store_core`]'s [`ReadView`](xebec_store_core::ReadView).
//!
//! A directory holds a marker file `KEYSPACE` and one RocksDB directory `db-<generation>`. Inside it:
//!
//! | column family | key | value |
//! |---|---|---|
//! | `current` | key | create, mod, version, lease of the living version, and its value or where that is |
//! | `by_revision` | revision, sub-revision | put or delete, the mod revision of the version before, key, and what a put made |
//! | `waypoints` | escaped key, revision | for deletions and some puts: when that life of the key began, and the version before |
//! | `leases` | lease id | TTL and replicated deadline |
//! | `lease_keys` | lease id, key | nothing |
//! | `meta` | name | applied position, revisions, membership, cluster records |
//!
//! A read of the present touches `current` only, a watcher that lags and a snapshot `by_revision` only. [`history`] says how the past is read.
//!
//! What comes in order of revision is cheap to write: its tables follow each other, and are not merged again until a compaction has removed
//! much of them. So all values are there. Small ones are in `current` as well, where a list finds them one behind the other.
//!
//! **What is durable when.** Commits bypass RocksDB's write-ahead log, because the Raft log, which is synced before
//! anything is acknowledged, can repeat them: after a crash the keyspace comes back at the last flush, all column
//! families at the same commit (atomic flush), and Raft applies the rest again. What Raft has purged cannot be
//! repeated, so it may purge only up to [`Keyspace::durable_position`], which [`Keyspace::make_durable`] advances by a
//! flush and notes in the marker. A directory that comes back behind what its marker promised is refused.

mod auth;
mod batch;
mod cache_only;
mod checkpoint;
mod compaction;
mod compaction_listener;
mod count_index;
mod counts;
mod damage;
mod database;
mod deprecated;
mod digest;
mod encoding;
mod error;
mod events;
mod hash;
mod history;
mod keyspace;
mod load;
mod manifest;
mod marker;
mod options;
mod range_hash;
mod scan;
mod sizes;
mod state;
#[cfg(test)]
mod testing;
mod value_cache;
mod verify;
mod versions;
mod view;

pub use cache_only::CacheOnlyView;
pub use checkpoint::{Checkpoint, CheckpointFile};
pub use compaction::{COMPACTION_STEP_EVENTS_MAX, CompactionStep};
pub use compaction_listener::CompactionListener;
pub use damage::Unverified;
pub use deprecated::*;
pub use digest::Scrub;
pub use error::DiskError;
pub use events::{CATCH_UP_SCAN_EVENTS_MAX, CatchUp};
pub use hash::HashKv;
pub use keyspace::Keyspace;
pub use load::{Loaded, Loader};
pub use options::{BLOCK_CACHE_BYTES, Options, TABLE_BYTES_MAX, VERIFY_BYTES_MAX_DEFAULT, WRITE_BUFFERS_BYTES};
pub use range_hash::{HashRange, RangeHashes, ScanCursor};
pub use sizes::Sizes;
pub use verify::{Verified, verify};
pub use versions::{Version, VersionChange};
pub use view::View;
