use std::hash::{BuildHasher as _, RandomState};
use std::hint::black_box;

use bytes::Bytes;
use parking_lot::RwLock;
use quick_cache::unsync::Cache;
use quick_cache::{OptionsBuilder, Weighter};
use xebec_store_core::{Applied, KeyValue, Revision, Write};

use crate::encoding;

/// The size of the cache of recently written live versions, including overhead.
///
/// Every put reads the previous version on every member, which with RocksDB alone took a quarter of a member's CPU time
/// under load. Keys that are rewritten or read after a write (a Lease, a Node's status, a starting Pod) nearly always
/// hit this cache. It holds a hundred thousand small objects. At a third of this size, puts to that many keys took a
/// sixth more CPU time with 64 clients and a quarter more with 512.
pub const RECENT_BYTES_MAX: u64 = 40 * 1024 * 1024;

/// The per-entry overhead of the cache, whose tables grow by doubling.
const ENTRY_BYTES: u64 = 64;

/// A hit saves about the same time for a record of any size. So a record above this size counts several times, and the cache
/// of a Kubernetes cluster, whose pods and Events are soon never written again, stays at a part of its limit.
const SMALL_RECORD_BYTES_MAX: u64 = 512;
const LARGE_RECORD_WEIGHT: u64 = 6;

/// The share of records that were used again. The rest must hold a new pod until its next write.
const HOT_SHARE: f64 = 0.75;

/// The initial capacity in entries.
const ENTRIES_EXPECTED: usize = 16 * 1024;

/// The CPU cache line size, and the number of lines prefetched per record; the hardware prefetcher does the rest.
const LINE_BYTES: usize = 64;
const PREFETCHED_LINES_MAX: usize = 8;

/// A cache of the newest versions of recently written keys, for one database.
///
/// Invariant: an entry is the newest committed version of its key. Only the writer inserts entries, before it publishes
/// the view that shows them. So a view at revision R may use an entry created at or before R: if R showed a later
/// version, the entry would be that one.
pub(crate) struct ValueCache {
    /// Keyed by the key's hash; on a collision the later key wins. There is one lock, so that [`ValueCache::prefetch`]
    /// need not lock per key; the writer holds it for one record at a time.
    records: RwLock<Cache<u64, Record, Weight>>,
    /// Randomly seeded per process, so that clients cannot choose colliding keys.
    hasher: RandomState,
}

/// A version in a single allocation, which readers copy. With a handle per part, the overhead was as large as a small
/// object. Layout: key length, key, [`version_record`](encoding::version_record).
#[derive(Clone)]
struct Record(Box<[u8]>);

impl Record {
    fn new(kv: &KeyValue) -> Record {
        // Keys are far shorter, since requests are limited to a few megabytes.
        let key_bytes = u32::try_from(kv.key.len()).unwrap_or(u32::MAX).to_le_bytes();
        Record([&key_bytes, &*kv.key, &encoding::version_header(kv), &*kv.value].concat().into())
    }

    /// The version, if it belongs to `key`.
    fn into_version_of(self, key: &[u8]) -> Option<KeyValue> {
        let record = Bytes::from(self.0);
        let (key_bytes, rest) = record.split_first_chunk()?;
        let (found, current) = rest.split_at_checked(u32::from_le_bytes(*key_bytes) as usize)?;
        if found != key {
            return None;
        }
        encoding::parse_version(record.slice_ref(found), current, |value| record.slice_ref(value)).ok()
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<u64, Record> for Weight {
    fn weight(&self, _hash: &u64, record: &Record) -> u64 {
        let bytes = record.0.len() as u64;
        ENTRY_BYTES + if bytes > SMALL_RECORD_BYTES_MAX { LARGE_RECORD_WEIGHT * bytes } else { bytes }
    }
}

impl ValueCache {
    pub(crate) fn new() -> ValueCache {
        let mut options = OptionsBuilder::new();
        options.estimated_items_capacity(ENTRIES_EXPECTED).weight_capacity(RECENT_BYTES_MAX).hot_allocation(HOT_SHARE);
        let options = options.build().expect("both capacities are set");

        let records = Cache::with_options(options, Weight, Default::default(), Default::default());
        ValueCache { records: RwLock::new(records), hasher: RandomState::new() }
    }

    /// The version of `key` at `at`; `None` on a cache miss.
    pub(crate) fn get(&self, key: &[u8], at: Revision) -> Option<KeyValue> {
        let hash = self.hasher.hash_one(key);
        let record = self.records.read().get(&hash)?.clone();
        record.into_version_of(key).filter(|kv| kv.mod_revision <= at)
    }

    /// Prefetches these keys' records into the CPU cache. A lookup has several dependent memory loads; short loops let
    /// the CPU overlap those of several keys (group prefetching).
    pub(crate) fn prefetch(&self, keys: &[&[u8]]) {
        if keys.len() < 2 {
            return;
        }
        let hashes: Vec<u64> = keys.iter().map(|key| self.hasher.hash_one(key)).collect();
        let records = self.records.read();
        let found: Vec<Option<&Record>> = hashes.iter().map(|hash| records.peek(hash)).collect();
        for record in found.into_iter().flatten() {
            for byte in record.0.iter().step_by(LINE_BYTES).take(PREFETCHED_LINES_MAX) {
                black_box(*byte);
            }
        }
    }

    /// Applies the writer's commits before they are published.
    pub(crate) fn observe(&self, applied: &[Applied]) {
        for write in applied.iter().flat_map(|applied| &applied.writes) {
            match write {
                Write::Put { kv, .. } => {
                    let hash = self.hasher.hash_one(&*kv.key);
                    let record = Record::new(kv);
                    self.records.write().insert(hash, record);
                }
                Write::Delete { prev, .. } => {
                    self.records.write().remove(&self.hasher.hash_one(&*prev.key));
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use xebec_store_core::LeaseId;

    use super::*;

    #[test]
    fn record_matches_only_its_own_key() {
        let kv = KeyValue {
            key: Bytes::from_static(b"key"),
            value: Bytes::from_static(b"value"),
            create_revision: Revision(2),
            mod_revision: Revision(7),
            version: 3,
            lease: LeaseId(-9),
        };
        let record = Record::new(&kv);
        for other in [b"".as_slice(), b"ke", b"keyv", b"yek"] {
            assert_eq!(record.clone().into_version_of(other), None);
        }
        assert_eq!(record.into_version_of(b"key"), Some(kv));
    }
}
