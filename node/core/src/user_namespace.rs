//! The host IDs of pods with `hostUsers: false` (KEP-127).

use std::collections::BTreeSet;

/// The number of user IDs, and of group IDs, in a pod.
pub const IDS_PER_POD: u32 = 1 << 16;

/// The host IDs that pods may be mapped to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdPool {
    first: u32,
    pods: u32,
}

/// The subordinate IDs of the user `kubelet` cannot be used.
#[derive(Debug, thiserror::Error)]
#[error(
    "/etc/subuid and /etc/subgid must give the user kubelet the same single range, in multiples of 65536 and above 65535"
)]
#[non_exhaustive]
pub struct InvalidRange;

impl Default for IdPool {
    /// All but the host's own IDs, and the last range, which holds the invalid ID -1.
    fn default() -> Self {
        Self { first: IDS_PER_POD, pods: u32::MAX / IDS_PER_POD - 1 }
    }
}

impl IdPool {
    /// The range of the user `kubelet` in the texts of `/etc/subuid` and `/etc/subgid`, or else the default.
    ///
    /// # Errors
    /// The files disagree, or the range is not aligned.
    pub fn from_subordinate_ids(users: &str, groups: &str) -> Result<Self, InvalidRange> {
        fn ranges(text: &str) -> Vec<(&str, &str)> {
            text.lines().filter_map(|line| line.strip_prefix("kubelet:")?.split_once(':')).collect()
        }
        let aligned = |text: &str| text.parse::<u32>().ok().filter(|id| *id > 0 && id.is_multiple_of(IDS_PER_POD));

        match (&ranges(users)[..], &ranges(groups)[..]) {
            ([], []) => Ok(Self::default()),
            ([range], [same]) if range == same => {
                let first = aligned(range.0).ok_or(InvalidRange)?;
                let count = aligned(range.1).ok_or(InvalidRange)?;
                Ok(Self { first, pods: count.min(u32::MAX - first) / IDS_PER_POD })
            }
            _ => Err(InvalidRange),
        }
    }

    /// The first ID of a range that is not `taken`.
    pub(crate) fn free(self, taken: &BTreeSet<u32>) -> Option<u32> {
        (0..self.pods).map(|index| self.first + index * IDS_PER_POD).find(|first| !taken.contains(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_the_user_kubelet_bounds_the_pool() {
        let text = "alice:100000:65536\nkubelet:655360:131072\n";
        let pool = IdPool::from_subordinate_ids(text, text).unwrap();
        assert_eq!(pool.free(&[655_360].into()), Some(720_896));
        assert_eq!(pool.free(&[655_360, 720_896].into()), None);

        assert!(IdPool::from_subordinate_ids(text, "").is_err());
        assert!(IdPool::from_subordinate_ids("kubelet:0:65536", "kubelet:0:65536").is_err());
    }
}
