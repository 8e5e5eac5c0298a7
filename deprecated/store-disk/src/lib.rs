//! What releases up to 0.4.0 exported as `xebec-store-disk`. The code is in `store/disk/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{Immediate, Place, ReplacedTables, Stretch, Sums};
pub use live::{
    BLOCK_CACHE_BYTES, CATCH_UP_SCAN_EVENTS_MAX, COMPACTION_STEP_EVENTS_MAX, CacheOnlyView, CatchUp, Checkpoint,
    CheckpointFile, CompactionListener, CompactionStep, DiskError, HashKv, HashRange, Keyspace, Loaded, Loader,
    Options, RangeHashes, ScanCursor, Scrub, Sizes, TABLE_BYTES_MAX, Unverified, VERIFY_BYTES_MAX_DEFAULT, Verified,
    Version, VersionChange, View, WRITE_BUFFERS_BYTES, verify,
};
