use std::hash::{BuildHasher as _, RandomState};
use std::hint::black_box;

use bytes::Bytes;
use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use xebec_store_core::{Applied, KeyValue, Revision, Write};

use crate::encoding;

/// Bytes of living versions that are kept in memory because they were written lately, bookkeeping included.
///
/// Every put reads the version before it, on every member: with RocksDB alone that was a quarter of a member's
/// processor time under load. What is written again, or read after it was written (a Lease, a Node's status, a Pod on
/// its way), is nearly always here. This holds a hundred thousand small objects; with a third of it, puts to as many keys
/// took a sixth more processor time from 64 clients, and a quarter more from 512.
pub const RECENT_BYTES_MAX: u64 = 40 * 1024 * 1024;

/// What an entry weighs besides its record: the cache's own bookkeeping, which grows by doubling.
const ENTRY_BYTES: u64 = 64;

/// Entries the cache expects; it grows beyond.
const ENTRIES_EXPECTED: usize = 16 * 1024;

/// Bytes that a processor fetches from memory at once, and how many such lines of a record are prefetched: it finds the rest by itself.
const LINE_BYTES: usize = 64;
const PREFETCHED_LINES_MAX: usize = 8;

/// The newest versions of keys that were written lately, of one database.
///
/// Invariant: an entry is the newest committed version of its key. Only the writer puts entries in, before it publishes
/// the view that shows them, so that a view at revision R may take an entry made at or before R for its own: had there
/// been a later version that R shows, the entry would be that one.
pub(crate) struct ValueCache {
    /// By the hash of the key. Of two keys with one hash the later has the place. One lock for all, so that
    /// [`ValueCache::prefetch`] needs none between two keys; the writer holds it for one record at a time.
    records: RwLock<Cache<u64, Record, Weight>>,
    /// Its seed is this process's own, so that nobody can choose keys that take each other's places.
    hasher: RandomState,
}

/// A version in one piece of memory, which a reader copies: with a handle for each part, bookkeeping took as much as a
/// small object does. The key's length, the key, and its [`version_record`](encoding::version_record).
#[derive(Clone)]
struct Record(Box<[u8]>);

impl Record {
    fn new(kv: &KeyValue) -> Record {
        // Keys are far shorter: a request ends at some megabytes.
        let key_bytes = u32::try_from(kv.key.len()).unwrap_or(u32::MAX).to_le_bytes();
        Record([&key_bytes, &*kv.key, &encoding::version_header(kv), &*kv.value].concat().into())
    }

    /// The version, if it is one of `key`.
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
        record.0.len() as u64 + ENTRY_BYTES
    }
}

impl ValueCache {
    pub(crate) fn new() -> ValueCache {
        let records = Cache::with_weighter(ENTRIES_EXPECTED, RECENT_BYTES_MAX, Weight);
        ValueCache { records: RwLock::new(records), hasher: RandomState::new() }
    }

    /// The version of `key` at `at`, if it is here; `None` says nothing.
    pub(crate) fn get(&self, key: &[u8], at: Revision) -> Option<KeyValue> {
        let hash = self.hasher.hash_one(key);
        let record = self.records.read().get(&hash)?.clone();
        record.into_version_of(key).filter(|kv| kv.mod_revision <= at)
    }

    /// Brings the records of these keys into the processor's cache. A lookup waits for memory several times in a row; in loops as short as
    /// these the processor waits for several keys at once (group prefetching).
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

    /// Follows what the writer has committed, before it is published.
    pub(crate) fn observe(&self, applied: &[Applied]) {
        for write in applied.iter().flat_map(|applied| &applied.writes) {
            match write {
                Write::Put { kv, .. } => {
                    let (hash, record) = (self.hasher.hash_one(&*kv.key), Record::new(kv));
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
    fn a_record_is_the_version_of_its_own_key_only() {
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
