//! The revisions of this server's last writes, by which it knows when its watch cache has not seen one yet.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicI64, Ordering};

/// Keys share a slot by their hash, which can only make the cache look older than it is.
const SLOTS: usize = 8192;

/// For each key, a revision at or after this server's last write of it.
pub struct OwnWrites {
    slots: Box<[AtomicI64]>,
    hasher: RandomState,
}

impl Default for OwnWrites {
    fn default() -> Self {
        Self { slots: (0..SLOTS).map(|_| AtomicI64::new(0)).collect(), hasher: RandomState::new() }
    }
}

impl OwnWrites {
    fn slot(&self, key: &str) -> &AtomicI64 {
        &self.slots[self.hasher.hash_one(key) as usize % SLOTS]
    }

    /// Records a committed write.
    pub fn record(&self, key: &str, revision: i64) {
        self.slot(key).fetch_max(revision, Ordering::Relaxed);
    }

    /// The revision from which a cache has this server's writes of `key`.
    pub fn last(&self, key: &str) -> i64 {
        self.slot(key).load(Ordering::Relaxed)
    }
}
