use std::ops::ControlFlow;

use xebec_store_core::{KeyRange, ReadView, Revision};
use xebec_store_snapshot::{BucketKey, bucket_key_bytes, encode_put, encode_tombstone, hash_seed};

use crate::versions::{Version, VersionChange};
use crate::{DiskError, Keyspace, View};

/// Hashes that are cached (etcd `hashStorageMaxSize`).
pub(crate) const HASHES_KEPT_MAX: usize = 10;

/// A checksum over key-values for comparing members, bit-identical to etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The checksum (CRC-32C).
    pub hash: u32,
    /// The last revision covered.
    pub hash_revision: Revision,
    /// The compact revision, where the hash starts; 0 if never compacted (etcd reports -1).
    pub compact_revision: Revision,
}

impl Keyspace {
    /// Hashes the history up to `revision` (0 for the current one) like etcd's `HashKV`: the bucket name, then keys and
    /// values in etcd's encoding, in revision order. At or before the compact revision, only versions still live at
    /// `revision` count (etcd `server/storage/mvcc/hash.go`, `kvHasher`).
    ///
    /// Scans the history and caches the newest [few](HASHES_KEPT_MAX) results. A repeated request is free until the
    /// next compaction, and a hash at the revision that is then compacted stays available although it cannot be
    /// recomputed. etcd hashes at every compaction and returns that hash.
    ///
    /// # Errors
    /// [`DiskError::Unreadable`] for a compacted or future revision, or a read error.
    pub fn hash_kv(&self, revision: Revision) -> Result<HashKv, DiskError> {
        let view = self.view();
        let compacted = view.compacted_revision();
        let current = view.current_revision();
        let at = if revision.0 <= 0 { current } else { revision };
        if at > current || at < compacted {
            return Err(DiskError::Unreadable { revision, compacted, current });
        }

        let is_same = |known: &HashKv| {
            known.hash_revision == at && (known.compact_revision == compacted || revision == compacted)
        };
        if let Some(known) = self.hashes.lock().iter().find(|known| is_same(known)) {
            return Ok(*known);
        }

        let hash = HashKv { hash: view.hash_history(at)?, hash_revision: at, compact_revision: compacted };
        let mut hashes = self.hashes.lock();
        if hashes.len() == HASHES_KEPT_MAX {
            hashes.pop_front();
        }
        hashes.push_back(hash);
        Ok(hash)
    }
}

impl View {
    fn hash_history(&self, at: Revision) -> Result<u32, DiskError> {
        let compacted = self.compacted_revision();
        // etcd skips nothing if it would have to skip everything.
        let mut some_live = false;
        let mut stop_at_first = |_| {
            some_live = true;
            ControlFlow::Break(())
        };
        crate::scan::scan(self, &KeyRange::all(), at, &mut stop_at_first)?;

        let mut hash = hash_seed();
        let mut add = |version| {
            let Version { revision, sub, change } = version;
            if revision > at {
                return ControlFlow::Break(());
            }

            let is_old = revision <= compacted && compacted.0 > 0;
            let key = |is_tombstone| bucket_key_bytes(&BucketKey { revision, sub, is_tombstone });
            let (key, value) = match &change {
                // etcd before 3.5.16 removed the tombstone at the compact revision; newer versions keep it.
                VersionChange::Delete(_) if is_old => return ControlFlow::Continue(()),
                VersionChange::Put(kv) => (key(false), encode_put(kv)),
                VersionChange::Delete(name) => (key(true), encode_tombstone(name)),
            };
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &value);
            ControlFlow::Continue(())
        };

        match some_live {
            true => self.versions_live_at(at, &mut add)?,
            false => self.versions(&mut add)?,
        }
        Ok(hash)
    }
}
