//! etcd's write-ahead log, which a member reads that starts on etcd's data directory.

use std::fs;

use anyhow::Result;
use prost::Message;
use tempfile::TempDir;
use xebec_store_snapshot::read_wal;

use super::{Target, outcome, scratch_dir};
use crate::input::{Input, Part};

/// Kinds of parts. What is above counts as the kind of a sound record.
const SOUND_RECORD: u16 = 0;
const RAW_BYTES: u16 = 1;
const NEW_SEGMENT: u16 = 2;
const KINDS: u16 = 3;
/// Kinds of records (etcd `server/storage/wal/wal.go`): 1 to 5, and one that there is not.
const RECORD_KINDS: u16 = 7;
const METADATA: u16 = 1;
const ENTRY: u16 = 2;
const CHECKSUM: u16 = 4;

/// `walpb.Record` (etcd `server/storage/wal/walpb/record.proto`).
#[derive(Clone, PartialEq, Eq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// Reads directories of segments.
pub struct Wal {
    dir: TempDir,
}

impl Wal {
    pub fn new() -> Result<Self> {
        Ok(Self { dir: scratch_dir()? })
    }
}

/// A record in its frame, padded to 8 bytes (etcd `server/storage/wal/encoder.go`), with the checksum that it must have
/// behind `sum`.
fn record(kind: u16, data: &[u8], sum: &mut u32) -> Vec<u8> {
    if kind != CHECKSUM {
        *sum = crc32c::crc32c_append(*sum, data);
    }
    let record = Record { kind: kind.into(), checksum: *sum, data: data.to_vec() }.encode_to_vec();
    let padding = (8 - record.len() % 8) % 8;
    let flags = if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
    let mut framed = (record.len() as u64 | flags).to_le_bytes().to_vec();
    framed.extend(record);
    framed.resize(framed.len() + padding, 0);
    framed
}

/// The segments that an input describes.
fn segments(input: &Input) -> Vec<Vec<u8>> {
    let mut segments = vec![Vec::new()];
    let mut sum = 0;
    for Part { kind, bytes } in &input.parts {
        let written = match kind % KINDS {
            SOUND_RECORD => record(kind / KINDS % RECORD_KINDS, bytes, &mut sum),
            RAW_BYTES => bytes.clone(),
            _ => {
                segments.push(Vec::new());
                record(CHECKSUM, &[], &mut sum)
            }
        };
        segments.last_mut().expect("there is one from the beginning").extend(written);
    }
    segments
}

fn sound(record_kind: u16, data: &[u8]) -> Part {
    Part::new(record_kind * KINDS + SOUND_RECORD, data)
}

impl Target for Wal {
    fn seeds(&self) -> Result<Vec<Input>> {
        let parts = vec![
            sound(CHECKSUM, b""),
            // Member 7 of cluster 9.
            sound(METADATA, b"\x08\x07\x10\x09"),
            // A change of members; nothing, at a term's begin; a put; the cluster's version.
            sound(ENTRY, b"\x08\x01\x10\x01\x18\x01\x22\x03abc"),
            sound(ENTRY, b"\x10\x02\x18\x02"),
            sound(ENTRY, b"\x10\x02\x18\x03\x22\x09\x08\x05\x22\x05\x0a\x01k\x12\x00"),
            Part::new(NEW_SEGMENT, []),
            sound(METADATA, b"\x08\x07\x10\x09"),
            sound(ENTRY, b"\x10\x03\x18\x03\x22\x07\x08\x06\x12\x03PUT"),
            // As it is without padding, and cut short by a crash.
            Part::new(RAW_BYTES, *b"\x08\0\0\0\0\0\0\0\x08\x03\x10\x00"),
        ];
        Ok(vec![Input { parts }])
    }

    fn run(&mut self, input: &Input) -> u64 {
        let dir = self.dir.path().join("wal");
        fs::create_dir_all(&dir).expect("the scratch directory is ours");
        for (number, bytes) in segments(input).into_iter().enumerate() {
            fs::write(dir.join(format!("{number:016x}-0.wal")), bytes).expect("the scratch directory takes a file");
        }
        let read = read_wal(&dir);
        fs::remove_dir_all(&dir).expect("the scratch directory is ours");
        match read {
            Ok(summary) => 1 + u64::from(summary.last_request > 0) + 2 * u64::from(summary.member > 0),
            Err(error) => outcome(error.to_string().rsplit(": ").next().unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_is_read_to_its_end() {
        let mut target = Wal::new().unwrap();
        let seed = target.seeds().unwrap().remove(0);
        // A member, and no request: the last entry has taken the place of the put.
        assert_eq!(target.run(&seed), 3);
        let first = Input { parts: seed.parts[..5].to_vec() };
        assert_eq!(target.run(&first), 4);
    }
}
