//! Former names and forms of this crate's exported items.

use live::{CacheOnlyView, HashRange, RangeHashes, ScanCursor};

/// Former name of [`CompactionListener`](live::CompactionListener).
#[deprecated(note = "renamed to `CompactionListener`")]
pub use live::CompactionListener as ReplacedTables;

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
