//! Reads etcd's write-ahead log, only to check that its backend database has applied every entry.
//!
//! A segment is a sequence of frames (etcd `server/storage/wal/encoder.go`): an 8-byte little-endian length, whose
//! highest byte has bit 7 set and holds the padding size if the record is padded; a `walpb.Record`; and the padding. A
//! length of 0 ends the segment, which is preallocated. Each record's checksum is a CRC-32C over the data of all
//! records since the start of the log; a segment starts with the checksum so far.

use std::{fs, path::Path};

use prost::Message;

use crate::SnapshotError;

/// Kinds of records (etcd `server/storage/wal/wal.go`).
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const CHECKSUM: i64 = 4;
/// A normal entry (raft `raftpb.EntryNormal`); others change the membership.
const NORMAL: i32 = 0;

/// `walpb.Record`.
#[derive(Clone, PartialEq, Eq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// The needed fields of `raftpb.Entry`.
#[derive(Clone, PartialEq, Eq, Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

/// `etcdserverpb.Metadata`: the member and cluster IDs.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

/// A summary of a member's WAL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WalSummary {
    /// The member.
    pub member: u64,
    /// Its cluster.
    pub cluster: u64,
    /// The last entry that changes the database's data; 0 if there is none.
    pub last_request: u64,
}

/// Reads a member's WAL, `member/wal` in its data directory.
///
/// # Errors
/// [`SnapshotError::Damaged`] names the segment and the offset. A torn record ends the log.
pub fn read_wal(dir: &Path) -> Result<WalSummary, SnapshotError> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir).map_err(SnapshotError::io(dir))? {
        let path = entry.map_err(SnapshotError::io(dir))?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            segments.push(path);
        }
    }
    // Their names begin with their number, in hexadecimal of a fixed length.
    segments.sort();

    let mut summary = WalSummary::default();
    let mut sum = 0;
    // A leader may overwrite uncommitted entries; the later ones win.
    let mut requests: Vec<u64> = Vec::new();
    for path in &segments {
        let bytes = fs::read(path).map_err(SnapshotError::io(path))?;
        let mut rest = bytes.as_slice();
        while let Some((record, behind)) = frame(rest) {
            let offset = (bytes.len() - rest.len()) as u64;
            let damaged =
                |reason: &str| SnapshotError::Damaged { path: path.clone(), offset, reason: reason.to_owned() };
            let record = Record::decode(record).map_err(|_| damaged("malformed WAL record"))?;

            if record.kind == CHECKSUM {
                if sum != 0 && record.checksum != sum {
                    return Err(damaged("CRC does not continue the previous segment"));
                }
                sum = record.checksum;
            } else {
                sum = crc32c::crc32c_append(sum, &record.data);
                if record.checksum != sum {
                    return Err(damaged("wrong checksum"));
                }
            }

            match record.kind {
                METADATA => {
                    let found =
                        Metadata::decode(record.data.as_slice()).map_err(|_| damaged("malformed WAL metadata"))?;
                    (summary.member, summary.cluster) = (found.node, found.cluster);
                }
                ENTRY => {
                    let entry = Entry::decode(record.data.as_slice()).map_err(|_| damaged("malformed WAL entry"))?;
                    while requests.pop_if(|index| *index >= entry.index).is_some() {}
                    if entry.kind == NORMAL && changes_data(&entry.data) {
                        requests.push(entry.index);
                    }
                }
                _ => {}
            }

            rest = behind;
        }
    }

    summary.last_request = requests.last().copied().unwrap_or(0);
    Ok(summary)
}

/// Whether an entry changes data, as opposed to cluster metadata such as member names and the cluster version. This is
/// decided by which fields are present (etcd `api/etcdserverpb/raft_internal.proto`); before 3.6, metadata changes were
/// v2 store requests, which have a field 2. An undecodable entry counts as data.
fn changes_data(mut request: &[u8]) -> bool {
    const ID: usize = 1;
    const V2: usize = 2;
    const HEADER: usize = 100;
    const CLUSTER: usize = 1300;

    let mut changes = false;
    while !request.is_empty() {
        let Ok(key) = prost::decode_length_delimiter(&mut request) else { return true };
        // The low three bits are the protobuf wire type; the rest is the field number.
        let value_bytes = match key & 7 {
            0 => prost::decode_length_delimiter(&mut request).map(|_| 0),
            1 => Ok(8),
            2 => prost::decode_length_delimiter(&mut request),
            _ => Ok(4),
        };
        let Some(rest) = value_bytes.ok().and_then(|bytes| request.get(bytes..)) else { return true };
        request = rest;

        match key >> 3 {
            V2 => return false,
            ID | HEADER | CLUSTER.. => {}
            _ => changes = true,
        }
    }
    changes
}

/// The next record and the remaining bytes; `None` at the end or at a torn record.
fn frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<8>()?;
    let highest = length[7];
    let record_bytes = usize::try_from(u64::from_le_bytes(*length) & 0x00ff_ffff_ffff_ffff).ok()?;
    let padding_bytes = if highest & 0x80 == 0 { 0 } else { usize::from(highest & 0x07) };
    if record_bytes == 0 {
        return None;
    }
    let behind = rest.get(record_bytes.checked_add(padding_bytes)?..)?;
    Some((&rest[..record_bytes], behind))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment of these records, with checksums that go on from `sum`.
    fn segment(sum: &mut u32, records: &[(i64, Vec<u8>)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let first = Record { kind: CHECKSUM, checksum: *sum, data: Vec::new() };
        let others = records.iter().map(|(kind, data)| {
            *sum = crc32c::crc32c_append(*sum, data);
            Record { kind: *kind, checksum: *sum, data: data.clone() }
        });
        for record in std::iter::once(first).chain(others) {
            let record = record.encode_to_vec();
            let padding = (8 - record.len() % 8) % 8;
            let flags = if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
            bytes.extend((record.len() as u64 | flags).to_le_bytes());
            bytes.extend(record);
            bytes.resize(bytes.len() + padding, 0);
        }
        bytes.extend([0; 64]);
        bytes
    }

    fn entry(kind: i32, index: u64, data: &[u8]) -> (i64, Vec<u8>) {
        (ENTRY, Entry { kind, index, data: data.to_vec() }.encode_to_vec())
    }

    #[test]
    fn wal_summary_has_the_ids_and_the_last_request_index() {
        let dir = tempfile::tempdir().unwrap();
        let first = dir.path().join("0000-0000.wal");
        let second = dir.path().join("0001-0005.wal");
        let mut sum = 0;
        let metadata = (METADATA, Metadata { node: 7, cluster: 9 }.encode_to_vec());

        let joined = entry(1, 1, b"member");
        fs::write(&first, segment(&mut sum, &[metadata.clone(), joined, entry(NORMAL, 2, b"")])).unwrap();
        let whose = WalSummary { member: 7, cluster: 9, last_request: 0 };
        assert_eq!(read_wal(dir.path()).unwrap(), whose);

        // A put, a cluster version, and a put that another leader's entry overwrote.
        let put = [0x08, 5, 0x22, 0];
        let version = [0x08, 5, 0x12, 3, b'P', b'U', b'T'];
        let requests = [
            metadata,
            entry(NORMAL, 3, &put),
            entry(NORMAL, 4, &version),
            entry(NORMAL, 5, &put),
            entry(NORMAL, 5, b""),
        ];
        fs::write(&second, segment(&mut sum, &requests)).unwrap();
        assert_eq!(read_wal(dir.path()).unwrap(), WalSummary { last_request: 3, ..whose });

        let mut damaged = fs::read(&second).unwrap();
        damaged[40] ^= 1;
        fs::write(&second, damaged).unwrap();
        assert!(matches!(read_wal(dir.path()), Err(SnapshotError::Damaged { .. })));
    }
}
