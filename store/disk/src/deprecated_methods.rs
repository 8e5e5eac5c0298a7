//! Released methods that have a successor. Rust allows a method only in the crate of its type; all other deprecated items are in
//! the top-level `deprecated/`.

use crate::{CacheOnlyView, CompactionStep, DiskError, HashRange, Keyspace, RangeHashes, ScanCursor, View};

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
