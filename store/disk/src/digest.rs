//! An incremental hash of the live versions, updated by every commit. It is equal on all members at equal revisions.
//!
//! Each version adds the hash of its record and subtracts that of the previous version, as read when the command was
//! applied. A member that applies something else, or reads back a different version than it wrote, has a different
//! digest from then on. [`Keyspace::scrub`] recomputes the digest to detect corruption in records that are not read.
//!
//! All other replicated state is compared by [range hashes](crate::range_hash), whose documentation explains why.

use xebec_store_core::{KeyValue, ReadView, Revision};

use crate::encoding::{self, Current, CurrentValue};
use crate::options::Column;
use crate::{DiskError, Keyspace};

/// Revisions whose digests are kept for comparison with lagging members.
pub(crate) const DIGESTS_KEPT_MAX: usize = 16 * 1024;

/// The result of recomputing the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrub {
    /// The revision that was read.
    pub revision: Revision,
    /// The stored digest.
    pub kept: u64,
    /// The recomputed digest.
    pub found: u64,
}

/// The hash of a live version. A hardware CRC, so its cost per put is negligible.
pub(crate) fn of(kv: &KeyValue) -> u64 {
    let header = crc32c::crc32c_append(crc32c::crc32c(&kv.key), &encoding::version_header(kv));
    spread(&kv.key, crc32c::crc32c_append(header, &kv.value))
}

/// The hash of a version from its `current` entry. If the entry has no inline value, the value's checksum is used.
pub(crate) fn of_current(key: &[u8], current: &Current<'_>) -> u64 {
    let header = crc32c::crc32c_append(crc32c::crc32c(key), current.header);
    let sum = match current.value {
        CurrentValue::AtHand(value) => crc32c::crc32c_append(header, value),
        CurrentValue::ByRevision { bytes, crc32c, .. } => combine(header, crc32c, bytes as usize),
    };
    spread(key, sum)
}

/// The CRC of two concatenated byte strings, from their CRCs. A CRC is linear: the first is extended by as many zeros
/// as the second has bytes. `crc32c_combine` squares a dozen matrices for that, which pays off only for unusually large
/// values.
fn combine(first: u32, second: u32, second_bytes: usize) -> u32 {
    static ZEROS: [u8; 32 << 10] = [0; _];
    match ZEROS.get(..second_bytes) {
        Some(zeros) => !crc32c::crc32c_append(!first, zeros) ^ second,
        None => crc32c::crc32c_combine(first, second, second_bytes),
    }
}

/// The hash of a record.
pub(crate) fn of_record(key: &[u8], value: &[u8]) -> u64 {
    spread(key, crc32c::crc32c_append(crc32c::crc32c(key), value))
}

/// Spreads a checksum over 64 bits, so that sums of hashes do not cancel.
fn spread(key: &[u8], sum: u32) -> u64 {
    let length = (key.len() as u64) << 32;
    // The finalizer of SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014).
    let mut mixed = (u64::from(sum) ^ length).wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

impl Keyspace {
    /// The digest of the keyspace at `revision`, if that is the current one or among the last few thousand.
    pub fn digest_at(&self, revision: Revision) -> Option<u64> {
        let view = self.view();
        if view.current_revision() == revision {
            return Some(view.state().digest);
        }
        let digests = self.digests.lock();
        let at = digests.binary_search_by_key(&revision, |(revision, _)| *revision).ok()?;
        Some(digests[at].1)
    }

    /// Recomputes the digest from every live version. Does not block writers.
    ///
    /// # Errors
    /// On a read error, such as a block checksum mismatch.
    pub fn scrub(&self) -> Result<Scrub, DiskError> {
        let view = self.view();
        let mut found = 0u64;
        let mut iterator = view.iterate_once(Column::Current);
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            let current = encoding::parse_current(value).map_err(|_| view.database().malformed(Column::Current))?;
            found = found.wrapping_add(of_current(key, &current));
            iterator.next();
        }
        view.database().finished(&iterator)?;
        Ok(Scrub { revision: view.current_revision(), kept: view.state().digest, found })
    }

    pub(crate) fn remember_digests(&self, new: Vec<(Revision, u64)>) {
        let mut digests = self.digests.lock();
        digests.extend(new);
        let excess = digests.len().saturating_sub(DIGESTS_KEPT_MAX);
        digests.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use xebec_store_core::LeaseId;

    use super::*;

    fn version(value: usize) -> KeyValue {
        KeyValue {
            key: Bytes::from_static(b"/registry/pods/default/web-0"),
            create_revision: Revision(7),
            mod_revision: Revision(9),
            version: 3,
            lease: LeaseId(5),
            value: Bytes::from(vec![42; value]),
        }
    }

    #[test]
    fn version_and_its_record_have_the_same_hash() {
        for value in [0, 1, 4096, 100_000] {
            let kv = version(value);
            assert_eq!(of(&kv), of_record(&kv.key, &encoding::version_record(&kv)));
            let current = encoding::current_value(&kv, 0);
            assert_eq!(of(&kv), of_current(&kv.key, &encoding::parse_current(&current).unwrap()));
            assert_ne!(of(&kv), of(&KeyValue { version: 4, ..kv.clone() }));
        }
    }
}
