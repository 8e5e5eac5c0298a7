//! Which images go when the disk fills up (upstream `pkg/kubelet/images/image_gc_manager.go`): those unused for longest,
//! until enough is free.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// An image that is newer than this stays: the pod it was pulled for may not have started yet.
pub const AGE_MIN: SignedDuration = SignedDuration::from_mins(2);

/// When images are collected, in percent of the file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Use above which images go.
    pub high_percent: u8,
    /// Use down to which they go.
    pub low_percent: u8,
}

/// An image that no container uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unused {
    /// Its identity in the runtime.
    pub id: String,
    /// The space that removing it is assumed to free.
    pub size_bytes: u64,
    /// When the agent first saw it.
    pub since: Timestamp,
    /// When a container used it last, if the agent saw that.
    pub used: Option<Timestamp>,
}

impl Unused {
    /// Whether it has been unused for longer than `age_max` (KEP-4210). What happened before the agent saw it is not known, so
    /// the time counts from then at the earliest.
    pub fn is_expired(&self, age_max: Duration, now: Timestamp) -> bool {
        let age = now.duration_since(self.used.unwrap_or(self.since));
        Duration::try_from(age).is_ok_and(|age| age > age_max)
    }
}

/// The images to remove, in order.
pub fn collect(
    policy: Policy,
    size_bytes: u64,
    free_bytes: u64,
    mut unused: Vec<Unused>,
    now: Timestamp,
) -> Vec<String> {
    let part = |percent: u8| size_bytes / 100 * u64::from(percent.min(100));
    let used_bytes = size_bytes.saturating_sub(free_bytes);
    if size_bytes == 0 || used_bytes < part(policy.high_percent) {
        return Vec::new();
    }

    // Least recently used first.
    unused.retain(|image| now.duration_since(image.since) >= AGE_MIN);
    unused.sort_by(|a, b| (a.used, a.since, &a.id).cmp(&(b.used, b.since, &b.id)));

    let mut to_free = used_bytes.saturating_sub(part(policy.low_percent));
    let mut ids = Vec::new();
    for image in unused {
        if to_free == 0 {
            break;
        }
        to_free = to_free.saturating_sub(image.size_bytes);
        ids.push(image.id);
    }
    ids
}

/// The warning for a file system that stays above the high threshold although `freed_bytes` of images are removed.
pub fn shortage(policy: Policy, size_bytes: u64, free_bytes: u64, freed_bytes: u64) -> Option<String> {
    let used_bytes = size_bytes.saturating_sub(free_bytes).saturating_sub(freed_bytes);
    let used_percent = used_bytes.saturating_mul(100).checked_div(size_bytes)?;
    if used_percent <= u64::from(policy.high_percent) {
        return None;
    }

    let gibibytes = size_bytes as f64 / f64::from(1_u32 << 30);
    Some(format!(
        "The image file system is {used_percent}% full of {gibibytes:.1} GiB, and no further image can be removed; \
         enlarge it, or delete other files on it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_unused_images_go_until_enough_is_free() {
        let at = |minutes: i64| Timestamp::from_second(minutes * 60).unwrap();
        let image = |id: &str, since: i64, used: Option<i64>| Unused {
            id: id.into(),
            size_bytes: 60,
            since: at(since),
            used: used.map(at),
        };
        let unused = vec![
            image("late", 0, Some(9)),
            image("early", 0, Some(2)),
            image("never", 1, None),
            image("new", 99, None),
        ];
        let policy = Policy { high_percent: 85, low_percent: 80 };
        let collected = |free: u64| collect(policy, 1000, free, unused.clone(), at(100));
        assert_eq!(collected(151), Vec::<String>::new());
        assert_eq!(collected(150), ["never"]);
        assert_eq!(collected(100), ["never", "early"]);
        assert_eq!(collected(0), ["never", "early", "late"]);
    }

    #[test]
    fn an_image_expires_after_its_last_use_or_else_after_it_was_first_seen() {
        let at = |hours: i64| Timestamp::from_second(hours * 3600).unwrap();
        let is_expired = |(since, used): (i64, Option<i64>)| {
            let image = Unused { id: "i".into(), size_bytes: 1, since: at(since), used: used.map(at) };
            image.is_expired(Duration::from_hours(5), at(10))
        };

        let images = [(0, None), (0, Some(4)), (0, Some(5)), (6, None), (20, None)];
        assert_eq!(images.map(is_expired), [true, true, false, false, false]);
    }

    #[test]
    fn a_disk_that_stays_full_is_reported_with_its_size_and_a_remedy() {
        const GIB: u64 = 1 << 30;
        let policy = Policy { high_percent: 85, low_percent: 80 };

        let message = shortage(policy, 20 * GIB, 0, GIB).unwrap();
        assert!(message.contains("95% full of 20.0 GiB") && message.contains("enlarge it"), "{message}");
        assert_eq!([shortage(policy, 20 * GIB, 0, 4 * GIB), shortage(policy, 0, 0, 0)], [None, None]);
    }
}
