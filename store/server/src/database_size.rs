//! The three size figures that etcd's tools compare: `etcdctl endpoint status` prints the share not in use, and etcd's
//! alerts divide the size by the quota (etcd `contrib/mixin/alerts/alerts.libsonnet`). They are computed only here, so
//! that they stay consistent.

use tonic::Status;
use xebec_store_disk::Sizes;

use crate::{
    context::{Context, blocking},
    status::IntoStatus,
};

/// The database size.
///
/// Invariant: `in_use_bytes <= total_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseSize {
    /// The size that is compared with the limit (etcd `dbSize`).
    pub total_bytes: u64,
    /// The part that is not about to be reclaimed (etcd `dbSizeInUse`).
    pub in_use_bytes: u64,
    /// The size at which writes are rejected (etcd `dbSizeQuota`). Unknown until the disk is first measured.
    pub limit_bytes: Option<u64>,
    /// Number of live keys.
    pub keys: u64,
}

impl DatabaseSize {
    /// Measures this member's database.
    pub async fn measure(context: &Context) -> Result<Self, Status> {
        let keyspace = context.member.keyspace().clone();
        let sizes = blocking(move || keyspace.sizes().map_err(IntoStatus::into_status)).await?;
        let quota_bytes = u64::try_from(context.limits.quota_bytes).ok().filter(|quota| *quota > 0);
        Ok(Self::of(&sizes, quota_bytes, context.health.available_bytes()))
    }

    /// With a quota, the size is the uncompressed stored bytes, as the quota counts them. Without one, the size is that
    /// of the files, and the limit is that plus the free disk space. Stored bytes can exceed the file size, through
    /// compression or unflushed memtables.
    fn of(sizes: &Sizes, quota_bytes: Option<u64>, available_bytes: Option<u64>) -> Self {
        let Sizes { live_bytes, disk_bytes, keys } = *sizes;
        // Never 0, as in etcd: JSON would omit the field for an empty store.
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
