//! Former names and forms of this crate's exported items.

use crate::{CacheOnlyView, CompactionStep, DiskError, HashRange, Keyspace, RangeHashes, ScanCursor, View};

/// Former name of [`CompactionListener`](crate::CompactionListener).
#[deprecated(note = "renamed to `CompactionListener`")]
pub use crate::CompactionListener as ReplacedTables;

/// Former name of [`CacheOnlyView`].
#[deprecated(note = "renamed to `CacheOnlyView`")]
pub type Immediate<'v> = CacheOnlyView<'v>;

/// Former name of [`ScanCursor`].
#[deprecated(note = "renamed to `ScanCursor`")]
pub type Place = ScanCursor;

/// Former name of [`HashRange`].
#[deprecated(note = "renamed to `HashRange`")]
pub type Stretch = HashRange;

/// Former name of [`RangeHashes`].
#[deprecated(note = "renamed to `RangeHashes`")]
pub type Sums = RangeHashes;

impl Keyspace {
    /// [`Keyspace::compact_step_pausing`] without pauses.
    ///
    /// # Errors
    /// On an I/O error.
    #[deprecated(note = "use `compact_step_pausing`")]
    pub fn compact_step(&self) -> Result<CompactionStep, DiskError> {
        self.compact_step_pausing(|| {})
    }
}

impl View {
    /// Former name of [`View::cache_only`].
    #[deprecated(note = "renamed to `cache_only`")]
    pub fn immediate(&self) -> CacheOnlyView<'_> {
        self.cache_only()
    }

    /// Former name of [`View::hash_range`].
    #[deprecated(note = "renamed to `hash_range`")]
    pub fn stretch(&self, from: ScanCursor, bytes_max: u64, pause: impl FnMut()) -> Result<HashRange, DiskError> {
        self.hash_range(from, bytes_max, pause)
    }

    /// Former name of [`View::range_hashes`].
    #[deprecated(note = "renamed to `range_hashes`")]
    pub fn sums(&self, range: &HashRange, pause: impl FnMut()) -> Result<RangeHashes, DiskError> {
        self.range_hashes(range, pause)
    }
}
