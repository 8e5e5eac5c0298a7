//! Whether a backup fits beside the store. All masters archive the same data on equal disks, so backups that fill one disk would
//! fill all three, and stop the cluster's writes.

/// What is left free: twice the margin below which the store reports a full disk, or so much of a small disk.
const KEPT_FREE_BYTES_MAX: u64 = 256 << 20;
const KEPT_FREE_DISK_PART: u64 = 4;
/// A backup's peak, in sizes of the store: the snapshot, which is not compressed and counts twice, the archive, and its copy.
const STORE_SIZES_NEEDED: u64 = 4;
/// The journal's copy leaves room for this many archives. Each is written before an old one is deleted.
const ARCHIVES_RESERVED: u64 = 2;

#[derive(Debug)]
pub struct Observation {
    /// Of the disk with the data directory.
    pub free_bytes: u64,
    pub total_bytes: u64,
    pub store_bytes: u64,
    /// The sizes of the journal's copy and then of the scheduled archives on that disk, each oldest first.
    pub archive_bytes: Vec<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Decision {
    /// How many of the oldest archives to delete first.
    pub expire: usize,
    /// The bytes that are lacking even then. The backup is skipped unless this is zero.
    pub lacking_bytes: u64,
}

/// The newest archive always stays. Older ones go only if that lets the backup fit, or if the store needs their space.
pub fn decide(seen: &Observation) -> Decision {
    let kept_free = kept_free(seen.total_bytes);
    let needed = kept_free.saturating_add(seen.store_bytes.saturating_mul(STORE_SIZES_NEEDED));
    let expendable = seen.archive_bytes.split_last().map_or(&[][..], |(_, older)| older);
    let can_fit = seen.free_bytes + expendable.iter().sum::<u64>() >= needed;

    let wanted = if can_fit { needed } else { kept_free };
    let mut free_bytes = seen.free_bytes;
    let mut expire = 0;
    while free_bytes < wanted && expire < expendable.len() {
        free_bytes += expendable[expire];
        expire += 1;
    }
    Decision { expire, lacking_bytes: needed.saturating_sub(free_bytes) }
}

/// What the journal's copy leaves free on the disk of a backup directory. Some network file systems report a size of zero.
pub fn journal_reserve(total_bytes: u64, archive_bytes: u64) -> u64 {
    kept_free(total_bytes).saturating_add(archive_bytes.saturating_mul(ARCHIVES_RESERVED)).min(total_bytes)
}

fn kept_free(total_bytes: u64) -> u64 {
    KEPT_FREE_BYTES_MAX.min(total_bytes / KEPT_FREE_DISK_PART)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The archives to expire and the MiB lacking, for a store of 100 MiB, which needs 656 MiB.
    fn decided(free_mib: u64, archive_mib: &[u64]) -> (usize, u64) {
        let archive_bytes = archive_mib.iter().map(|mib| mib << 20).collect();
        let seen =
            Observation { free_bytes: free_mib << 20, total_bytes: 1 << 40, store_bytes: 100 << 20, archive_bytes };
        let decision = decide(&seen);
        (decision.expire, decision.lacking_bytes >> 20)
    }

    #[test]
    fn old_archives_expire_only_as_far_as_that_helps() {
        assert_eq!(decided(656, &[50, 50, 50]), (0, 0));
        assert_eq!(decided(600, &[50, 50, 50]), (2, 0));
        assert_eq!(decided(500, &[50, 50, 50]), (0, 156), "the backup would not fit anyway");
        assert_eq!(decided(220, &[50, 50, 50]), (1, 386), "the store needs the space");
        assert_eq!(decided(134, &[900]), (0, 522), "the last archive stays");
    }
}
