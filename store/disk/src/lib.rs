//! The on-disk keyspace: RocksDB column families behind [`xebec_store_core`]'s
//! [`ReadView`](xebec_store_core::ReadView).
//!
//! A directory holds a marker file `KEYSPACE` and one RocksDB directory `db-<generation>`, which contains:
//!
//! | column family | key | value |
//! |---|---|---|
//! | `current` | key | create, mod, version and lease of the live version, and its value or a pointer to it |
//! | `by_revision` | revision, sub-revision | put or delete, the previous mod revision, key, and a put's version |
//! | `waypoints` | escaped key, revision | for deletions and some puts: create revision and previous mod revision |
//! | `leases` | lease id | TTL and replicated deadline |
//! | `lease_keys` | lease id, key | nothing |
//! | `meta` | name | applied position, revisions, membership, cluster records |
//!
//! A read at the current revision touches only `current`; an unsynced watcher and a snapshot read only `by_revision`.
//! [`history`] describes historical reads.
//!
//! Writes in revision order are cheap: their tables do not overlap and are not rewritten until a compaction has removed
//! much of them. So all values are in `by_revision`. Small ones are also in `current`, where a list reads them
//! sequentially.
//!
//! **Durability.** Commits bypass RocksDB's write-ahead log, because the Raft log is synced before anything is
//! acknowledged and can replay them. After a crash the keyspace recovers to the last flush, with all column families at
//! the same commit (atomic flush), and Raft applies the rest again. Purged entries cannot be replayed, so Raft may
//! purge only up to [`Keyspace::durable_position`], which [`Keyspace::make_durable`] advances with a flush and records
//! in the marker. A directory that recovers to a position before the marker's is rejected.

mod auth;
mod batch;
mod cache_only;
mod changed_keys;
mod checkpoint;
mod compaction;
mod compaction_listener;
mod count_index;
mod counts;
mod damage;
mod database;
mod deprecated_methods;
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
