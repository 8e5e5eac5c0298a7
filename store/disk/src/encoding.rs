//! The encoding of keys and values, format 5. Numbers in keys are big-endian so that they sort; numbers in values are
//! little-endian.

use bytes::Bytes;
use xebec_store_core::{ClusterTime, EventKind, KeyValue, Lease, LeaseId, Revision};

/// The on-disk format version.
pub(crate) const FORMAT: u32 = 5;

const NUMBER_BYTES: usize = 8;
/// The size of a version's fixed header.
pub(crate) const RECORD_HEADER_BYTES: usize = 4 * NUMBER_BYTES;

/// A value that cannot be decoded.
#[derive(Debug)]
pub(crate) struct Malformed;

/// Reads fixed-width numbers off the front of a byte string.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*head)
    }

    fn number(&mut self) -> Result<i64, Malformed> {
        Ok(i64::from_le_bytes(self.take()?))
    }
}

/// Escapes a key so that one key's entries sort together and before those of any longer key: `00` becomes `00 ff`, and
/// `00 01` ends the key.
pub(crate) fn escape_key(key: &[u8], escaped: &mut Vec<u8>) {
    for byte in key {
        escaped.push(*byte);
        if *byte == 0 {
            escaped.push(0xff);
        }
    }
    escaped.extend_from_slice(&[0, 1]);
}

/// `waypoints`: the key for `key` at `revision`.
pub(crate) fn waypoint_key(key: &[u8], revision: Revision) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(key.len() + 2 + NUMBER_BYTES);
    escape_key(key, &mut encoded);
    encoded.extend_from_slice(&revision.0.to_be_bytes());
    encoded
}

/// Reads a [`waypoint_key`].
pub(crate) fn parse_waypoint_key(encoded: &[u8]) -> Result<(Vec<u8>, Revision), Malformed> {
    let (escaped, revision) = encoded.split_last_chunk::<NUMBER_BYTES>().ok_or(Malformed)?;
    let escaped = escaped.strip_suffix(&[0, 1]).ok_or(Malformed)?;
    let mut key = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(byte) = bytes.next() {
        key.push(*byte);
        if *byte == 0 && bytes.next() != Some(&0xff) {
            return Err(Malformed);
        }
    }
    Ok((key, Revision(i64::from_be_bytes(*revision))))
}

/// A version without its key: the header, then the client's value.
pub(crate) fn version_record(kv: &KeyValue) -> Vec<u8> {
    [&version_header(kv), &*kv.value].concat()
}

/// The header of a [`version_record`].
pub(crate) fn version_header(kv: &KeyValue) -> [u8; RECORD_HEADER_BYTES] {
    let mut header = [0; RECORD_HEADER_BYTES];
    let numbers = [kv.create_revision.0, kv.mod_revision.0, kv.version, kv.lease.0];
    for (bytes, number) in header.as_chunks_mut::<NUMBER_BYTES>().0.iter_mut().zip(numbers) {
        *bytes = number.to_le_bytes();
    }
    header
}

/// Decodes a [`version_record`], extracting the value with `copy`.
pub(crate) fn parse_version(
    key: Bytes,
    encoded: &[u8],
    copy: impl FnOnce(&[u8]) -> Bytes,
) -> Result<KeyValue, Malformed> {
    let mut reader = Reader(encoded);
    Ok(KeyValue {
        key,
        create_revision: Revision(reader.number()?),
        mod_revision: Revision(reader.number()?),
        version: reader.number()?,
        lease: LeaseId(reader.number()?),
        value: copy(reader.0),
    })
}

/// The header fields that historical reads need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbers {
    pub(crate) create_revision: Revision,
    pub(crate) mod_revision: Revision,
    pub(crate) version: i64,
}

/// Decodes only the header of a [`version_record`] or a [`current_value`].
pub(crate) fn parse_numbers(encoded: &[u8]) -> Result<Numbers, Malformed> {
    let mut reader = Reader(encoded);
    Ok(Numbers {
        create_revision: Revision(reader.number()?),
        mod_revision: Revision(reader.number()?),
        version: reader.number()?,
    })
}

/// Values up to this size are also stored inline in `current`. Larger ones are only in `by_revision`: rewriting them in
/// every RocksDB compaction costs more than the extra lookup.
pub(crate) const VALUE_AT_HAND_BYTES_MAX: usize = 512;

/// One entry of `current`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Current<'a> {
    /// The [`version_header`] of the live version.
    pub(crate) header: &'a [u8],
    pub(crate) value: CurrentValue<'a>,
}

/// The value of a [`Current`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CurrentValue<'a> {
    AtHand(&'a [u8]),
    /// Stored in the `by_revision` entry of its put.
    ByRevision {
        /// The sub-revision.
        sub: u32,
        bytes: u32,
        crc32c: u32,
    },
}

/// `current`: the value for a version at sub-revision `sub`.
pub(crate) fn current_value(kv: &KeyValue, sub: u32) -> Vec<u8> {
    let header = version_header(kv);
    if kv.value.len() <= VALUE_AT_HAND_BYTES_MAX {
        return [&header[..], &[0], &kv.value].concat();
    }
    let bytes = u32::try_from(kv.value.len()).expect("a value fits into a request, and that into 4 GiB");
    let crc = crc32c::crc32c(&kv.value);
    [&header[..], &[1], &sub.to_le_bytes(), &bytes.to_le_bytes(), &crc.to_le_bytes()].concat()
}

/// Reads a [`current_value`].
pub(crate) fn parse_current(encoded: &[u8]) -> Result<Current<'_>, Malformed> {
    let (header, rest) = encoded.split_at_checked(RECORD_HEADER_BYTES).ok_or(Malformed)?;
    let mut reader = Reader(rest);
    let value = match reader.take::<1>()? {
        [0] => CurrentValue::AtHand(reader.0),
        [1] => CurrentValue::ByRevision {
            sub: u32::from_le_bytes(reader.take()?),
            bytes: u32::from_le_bytes(reader.take()?),
            crc32c: u32::from_le_bytes(reader.take()?),
        },
        _ => return Err(Malformed),
    };
    Ok(Current { header, value })
}

/// A key's state at a waypoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waypoint {
    /// The create revision of the key's generation.
    pub(crate) create_revision: Revision,
    /// The mod revision of the previous version; 0 if there was none.
    pub(crate) prev_mod: Revision,
}

/// `waypoints`: the value.
pub(crate) fn waypoint_value(waypoint: &Waypoint) -> [u8; 2 * NUMBER_BYTES] {
    let mut encoded = [0; 2 * NUMBER_BYTES];
    encoded[..NUMBER_BYTES].copy_from_slice(&waypoint.create_revision.0.to_le_bytes());
    encoded[NUMBER_BYTES..].copy_from_slice(&waypoint.prev_mod.0.to_le_bytes());
    encoded
}

/// Reads a [`waypoint_value`].
pub(crate) fn parse_waypoint(encoded: &[u8]) -> Result<Waypoint, Malformed> {
    let mut reader = Reader(encoded);
    Ok(Waypoint { create_revision: Revision(reader.number()?), prev_mod: Revision(reader.number()?) })
}

/// `by_revision`: the key.
pub(crate) fn revision_key(revision: Revision, sub: u32) -> [u8; 12] {
    let mut encoded = [0; 12];
    encoded[..8].copy_from_slice(&revision.0.to_be_bytes());
    encoded[8..].copy_from_slice(&sub.to_be_bytes());
    encoded
}

/// Reads a [`revision_key`].
pub(crate) fn parse_revision_key(encoded: &[u8]) -> Result<(Revision, u32), Malformed> {
    let mut reader = Reader(encoded);
    let revision = Revision(i64::from_be_bytes(reader.take()?));
    Ok((revision, u32::from_be_bytes(reader.take()?)))
}

/// One entry of `by_revision`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Change<'a> {
    pub(crate) kind: EventKind,
    /// The mod revision of the previous version; 0 if there was none.
    pub(crate) prev_mod: Revision,
    pub(crate) key: &'a [u8],
    /// The [`version_record`] of a put; empty for a deletion.
    pub(crate) made: &'a [u8],
}

impl Change<'_> {
    /// Whether this is a put of `key`. One transaction may put a key and delete it.
    pub(crate) fn is_put_of(&self, key: &[u8]) -> bool {
        self.kind == EventKind::Put && self.key == key
    }

    /// The value of a put; empty for a deletion.
    pub(crate) fn value(&self) -> &[u8] {
        self.made.get(RECORD_HEADER_BYTES..).unwrap_or_default()
    }

    /// The header fields of a put's version.
    pub(crate) fn numbers(&self) -> Result<Numbers, Malformed> {
        parse_numbers(self.made)
    }

    /// The version that a put created.
    pub(crate) fn version(&self) -> Result<KeyValue, Malformed> {
        parse_version(Bytes::copy_from_slice(self.key), self.made, Bytes::copy_from_slice)
    }
}

/// The header size of a `by_revision` entry.
pub(crate) const CHANGE_HEADER_BYTES: usize = 1 + NUMBER_BYTES + 4;

/// `by_revision`: the value.
pub(crate) fn change_value(change: &Change<'_>) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(CHANGE_HEADER_BYTES + change.key.len() + change.made.len());
    encoded.push(match change.kind {
        EventKind::Put => 0,
        EventKind::Delete => 1,
    });
    encoded.extend_from_slice(&change.prev_mod.0.to_le_bytes());
    let key_bytes = u32::try_from(change.key.len()).expect("a key fits into a request, and that into 4 GiB");
    encoded.extend_from_slice(&key_bytes.to_le_bytes());
    encoded.extend_from_slice(change.key);
    encoded.extend_from_slice(change.made);
    encoded
}

/// Reads a [`change_value`].
pub(crate) fn parse_change(encoded: &[u8]) -> Result<Change<'_>, Malformed> {
    let mut reader = Reader(encoded);
    let kind = match reader.take::<1>()? {
        [0] => EventKind::Put,
        [1] => EventKind::Delete,
        _ => return Err(Malformed),
    };
    let prev_mod = Revision(reader.number()?);
    let key_bytes = u32::from_le_bytes(reader.take()?) as usize;
    let (key, made) = reader.0.split_at_checked(key_bytes).ok_or(Malformed)?;
    if kind == EventKind::Put && made.len() < RECORD_HEADER_BYTES {
        return Err(Malformed);
    }
    Ok(Change { kind, prev_mod, key, made })
}

/// `leases`: the key; also the prefix of the lease's entries in `lease_keys`.
pub(crate) fn lease_key(id: LeaseId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// `lease_keys`: the key.
pub(crate) fn lease_keys_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(NUMBER_BYTES + key.len());
    encoded.extend_from_slice(&lease_key(id));
    encoded.extend_from_slice(key);
    encoded
}

/// `leases`: the value.
pub(crate) fn lease_value(lease: &Lease) -> [u8; 16] {
    let mut encoded = [0; 16];
    encoded[..8].copy_from_slice(&lease.ttl_seconds.to_le_bytes());
    encoded[8..].copy_from_slice(&lease.deadline.0.to_le_bytes());
    encoded
}

/// Reads a [`lease_key`] and a [`lease_value`].
pub(crate) fn parse_lease(key: &[u8], value: &[u8]) -> Result<Lease, Malformed> {
    let mut reader = Reader(value);
    Ok(Lease {
        id: LeaseId(i64::from_be_bytes(Reader(key).take()?)),
        ttl_seconds: reader.number()?,
        deadline: ClusterTime(u64::from_le_bytes(reader.take()?)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0u8), Just(1), Just(0xff), any::<u8>()], 0..6)
    }

    proptest! {
        #[test]
        fn waypoint_keys_sort_by_key_then_revision_and_round_trip(a in key(), b in key(), x in 0i64..9, y in 0i64..9) {
            let left = waypoint_key(&a, Revision(x));
            let right = waypoint_key(&b, Revision(y));
            prop_assert_eq!(left.cmp(&right), (&a, x).cmp(&(&b, y)));
            prop_assert_eq!(parse_waypoint_key(&left).unwrap(), (a, Revision(x)));
        }
    }

    #[test]
    fn records_round_trip_and_truncated_ones_are_malformed() {
        let kv = KeyValue {
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(b"v"),
            create_revision: Revision(2),
            mod_revision: Revision(7),
            version: 3,
            lease: LeaseId(-9),
        };

        let record = version_record(&kv);
        assert_eq!(parse_version(kv.key.clone(), &record, Bytes::copy_from_slice).unwrap(), kv);
        let numbers = Numbers { create_revision: Revision(2), mod_revision: Revision(7), version: 3 };
        assert_eq!(parse_numbers(&record).unwrap(), numbers);
        assert!(parse_version(kv.key.clone(), &record[..20], Bytes::copy_from_slice).is_err());

        let large = KeyValue { value: vec![7; VALUE_AT_HAND_BYTES_MAX + 1].into(), ..kv.clone() };
        for (kv, value) in [
            (&kv, CurrentValue::AtHand(b"v")),
            (&large, CurrentValue::ByRevision { sub: 9, bytes: 513, crc32c: crc32c::crc32c(&large.value) }),
        ] {
            let current = current_value(kv, 9);
            assert_eq!(parse_current(&current).unwrap(), Current { header: &version_header(kv), value });
            assert_eq!(parse_numbers(&current).unwrap(), numbers);
            assert!(parse_current(&current[..RECORD_HEADER_BYTES]).is_err());
        }

        let change = Change { kind: EventKind::Put, prev_mod: Revision(4), key: b"k", made: &record };
        let encoded = change_value(&change);
        assert_eq!(parse_change(&encoded).unwrap(), change);
        assert_eq!((change.version().unwrap(), change.value()), (kv, b"v".as_slice()));
        assert!(parse_change(&[7]).is_err());
        assert!(parse_change(&encoded[..CHANGE_HEADER_BYTES]).is_err());

        let waypoint = Waypoint { create_revision: Revision(2), prev_mod: Revision(6) };
        assert_eq!(parse_waypoint(&waypoint_value(&waypoint)).unwrap(), waypoint);
    }
}
