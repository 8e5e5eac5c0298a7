//! How large the store is, in the three numbers that etcd's clients and alerts compare with each other: `etcdctl endpoint
//! status` prints how much of the size is not in use, and etcd's alerts divide the size by the quota
//! (etcd `contrib/mixin/alerts/alerts.libsonnet`). They are made here only, in one unit.

use tonic::Status;
use xebec_store_disk::Sizes;

use crate::{
    context::{Context, blocking},
    status::IntoStatus,
};

/// The store's size.
///
/// Invariant: what is in use is not more than the total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseSize {
    /// What the limit is compared with (etcd `dbSize`).
    pub total_bytes: u64,
    /// The part that is not waiting to be given back to the file system (etcd `dbSizeInUse`).
    pub in_use_bytes: u64,
    /// Where writes are refused (etcd `dbSizeQuota`). Unknown until the disk was measured for the first time.
    pub limit_bytes: Option<u64>,
    /// Living keys.
    pub keys: u64,
}

impl DatabaseSize {
    /// Measures this member's.
    pub async fn measure(context: &Context) -> Result<Self, Status> {
        let keyspace = context.member.keyspace().clone();
        let sizes = blocking(move || keyspace.sizes().map_err(IntoStatus::into_status)).await?;
        let quota_bytes = u64::try_from(context.limits.quota_bytes).ok().filter(|quota| *quota > 0);
        Ok(Self::of(&sizes, quota_bytes, context.health.available_bytes()))
    }

    /// A quota counts what is stored, as it was before compression: so does the size then. Without one the disk is the
    /// limit, where files count: the store can have theirs and the room beside them. What is stored may be more than its
    /// files, being compressed in them or not in them yet.
    fn of(sizes: &Sizes, quota_bytes: Option<u64>, available_bytes: Option<u64>) -> Self {
        let Sizes { live_bytes, disk_bytes, keys } = *sizes;
        // Never 0, as etcd's is not: JSON leaves a 0 out, and whoever asks an empty store would miss the field.
        let live_bytes = live_bytes.max(1);
        match quota_bytes {
            Some(_) => Self {
                total_bytes: disk_bytes.max(live_bytes),
                in_use_bytes: live_bytes,
                limit_bytes: quota_bytes,
                keys,
            },
            None => Self {
                total_bytes: disk_bytes,
                in_use_bytes: live_bytes.min(disk_bytes),
                limit_bytes: available_bytes.map(|available_bytes| disk_bytes.saturating_add(available_bytes)),
                keys,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(live_bytes: u64, disk_bytes: u64, quota_bytes: Option<u64>) -> (u64, u64, Option<u64>) {
        let size = DatabaseSize::of(&Sizes { live_bytes, disk_bytes, keys: 1 }, quota_bytes, Some(500));
        assert!(size.in_use_bytes <= size.total_bytes, "{size:?}");
        (size.total_bytes, size.in_use_bytes, size.limit_bytes)
    }

    #[test]
    fn without_a_quota_files_are_compared_with_what_the_disk_can_hold() {
        // Compressed, or still in memory.
        assert_eq!(size(300, 100, None), (100, 100, Some(600)));
        assert_eq!(size(40, 100, None), (100, 40, Some(600)));
        let unmeasured = DatabaseSize::of(&Sizes { live_bytes: 1, disk_bytes: 2, keys: 0 }, None, None);
        assert_eq!(unmeasured.limit_bytes, None);
    }

    #[test]
    fn an_empty_store_has_something_in_use() {
        assert_eq!(size(0, 100, None).1, 1);
        assert_eq!(size(0, 100, Some(310)).1, 1);
    }

    #[test]
    fn a_quota_is_compared_with_what_it_counts() {
        assert_eq!(size(300, 100, Some(310)), (300, 300, Some(310)), "the alert comes before the quota is used up");
        assert_eq!(size(40, 100, Some(310)), (100, 40, Some(310)));
    }
}
