//! How much a journal may keep.

use crate::error::{Error, at};
use jiff::Timestamp;
use std::path::Path;
use std::time::Duration;

/// The reserve is a tenth of the disk, and at most this many bytes.
const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// A disk that other programs fill takes no more from the journal than down to this size, in bytes. The rest would not help
/// them for long, and may show the cause.
const BYTES_MIN: u64 = 64 << 20;

/// When the oldest segments are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The age of a segment's last change.
    pub age_max: Duration,
    /// The size of all segments.
    pub bytes_max: u64,
    /// The free space that the journal leaves on its disk.
    pub reserve_bytes: u64,
}

impl Limits {
    /// The limits for `disk_percent` of the disk that holds `dir`, which must exist.
    pub fn of_disk(dir: &Path, age_max: Duration, disk_percent: u8) -> Result<Self, Error> {
        let size_bytes = Space::of(dir)?.size_bytes;
        let bytes_max = size_bytes / 100 * u64::from(disk_percent);
        Ok(Self { age_max, bytes_max, reserve_bytes: (size_bytes / 10).min(RESERVE_BYTES_MAX) })
    }

    /// Whether the oldest segment, whose last change was at `latest`, must go from a journal of `bytes`.
    pub(crate) fn expires(&self, latest: Timestamp, now: Timestamp, bytes: u64, free_bytes: u64) -> bool {
        let is_old = Duration::try_from(now.duration_since(latest)).is_ok_and(|age| age > self.age_max);
        is_old || bytes > self.bytes_max || (free_bytes < self.reserve_bytes && bytes > BYTES_MIN)
    }
}

pub(crate) struct Space {
    size_bytes: u64,
    pub free_bytes: u64,
}

impl Space {
    pub fn of(dir: &Path) -> Result<Self, Error> {
        let disk = nix::sys::statvfs::statvfs(dir).map_err(|errno| at(dir)(errno.into()))?;
        Ok(Self {
            size_bytes: disk.blocks().saturating_mul(disk.fragment_size()),
            free_bytes: disk.blocks_available().saturating_mul(disk.fragment_size()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_shrinks_the_journal_but_does_not_empty_it() {
        let limits = Limits { age_max: Duration::from_secs(60), bytes_max: u64::MAX, reserve_bytes: 100 };
        let now = Timestamp::UNIX_EPOCH;

        assert!(limits.expires(now, now, BYTES_MIN + 1, 99));
        assert!(!limits.expires(now, now, BYTES_MIN + 1, 100));
        assert!(!limits.expires(now, now, BYTES_MIN, 0));
    }
}
