//! The segments of the journal of changes.

use std::{fs, time::Duration};

use anyhow::Result;
use jiff::Timestamp;
use tempfile::TempDir;
use xebec_journal_core::{Attribution, Block, Bounds, Span};
use xebec_journal_disk::{Direction, Limits, Writer};

use super::{Target, join, outcome, scratch_dir};
use crate::input::{Input, Part};

/// Kinds of parts. All go into the segment that was begun last.
const SOUND_BLOCK: u16 = 0;
const RAW_BYTES: u16 = 1;
const NEW_SEGMENT: u16 = 2;
const KINDS: u16 = 3;

const CLUSTER_ID: u64 = 7;
const REVISIONS_OF_A_BLOCK: i64 = 10;
const LIMITS: Limits = Limits { age_max: Duration::MAX, bytes_max: u64::MAX, reserve_bytes: 0 };
/// A block's values may be 64 MiB, and are held twice while they are decoded or encoded again.
const ALLOCATION_BYTES_MAX: usize = 320 << 20;
/// Values that one input reads singly, each of which may decode a block.
const VALUES_READ_MAX: usize = 64;

/// An uncompressed index (`journal/core/src/payload.rs`): one author, and the creation, update and purge of `/a`.
const INDEX: &[u8] = b"\x01\x05alice\0\0\0\x05patch\0\0\x03\
    \x00\x02\x08\x02/a\x00\x01\x03\
    \x02\x02\x0d\x02/a\x02\x01\x03\x04\
    \x02\x02\x03\x02/a\x00\x00";
/// Its values: `one`, and then `once`, from which `one` differs by nothing between a prefix of 2 and a suffix of 1.
const VALUES: &[u8] = b"oneonce\x02\x01";

/// Opens a journal and reads it, from segments that an input describes: with the right checksums where a bare change would
/// never get past them.
pub struct Segments(TempDir);

impl Segments {
    pub fn new() -> Result<Self> {
        Ok(Self(scratch_dir()?))
    }

    fn write(&self, input: &Input) -> Result<()> {
        for file in fs::read_dir(self.0.path())? {
            fs::remove_file(file?.path())?;
        }

        let path = |first: i64| self.0.path().join(format!("{CLUSTER_ID:016x}-{first:020}.seg"));
        let mut revision = 1;
        let mut first = revision;
        let mut segment = segment_header(0);
        for Part { kind, bytes } in &input.parts {
            match kind % KINDS {
                SOUND_BLOCK => {
                    segment.extend_from_slice(block(revision, bytes).bytes());
                    revision += REVISIONS_OF_A_BLOCK;
                }
                RAW_BYTES => segment.extend_from_slice(bytes),
                _ => {
                    fs::write(path(first), std::mem::replace(&mut segment, segment_header(first)))?;
                    // What else the kind says leaves a gap, or makes the segments overlap.
                    revision = (revision + i64::from((kind / KINDS) as i8)).max(1);
                    first = revision;
                }
            }
        }
        Ok(fs::write(path(first), segment)?)
    }

    fn read(&self) -> Result<u64> {
        let mut writer = Writer::open(self.0.path(), CLUSTER_ID, LIMITS)?;
        let reader = writer.reader();

        let mut result = 0;
        for entry in reader.scan(Bounds::default(), Direction::NewestFirst).take(VALUES_READ_MAX) {
            let values = reader.values(&entry).map(drop);
            result = join(result, outcome(&format!("{:?} {values:?}", entry.action)));
        }

        for block in reader.blocks(2, i64::MAX, 1 << 20) {
            let decoded = Block::decode(block.bytes().to_vec()).expect("a block that is served has its checksums");
            result = join(result, outcome(&format!("{:?}", decoded.records().map(drop))));
        }

        writer.maintain(Timestamp::UNIX_EPOCH)?;
        Ok(join(result, writer.reader().coverage().gaps.len().min(3) as u64))
    }
}

/// `magic | predecessor | crc32c` (`journal/disk/src/segment.rs`).
fn segment_header(predecessor: i64) -> Vec<u8> {
    let mut header = [b"XEBECJNL".as_slice(), &predecessor.to_le_bytes()].concat();
    header.extend(crc32c::crc32c(&header).to_le_bytes());
    header
}

/// The first byte is the length of the uncompressed index, which the values follow.
fn block(first_revision: i64, bytes: &[u8]) -> Block {
    let (length, parts) = bytes.split_first().map_or((0, bytes), |(length, parts)| (usize::from(*length), parts));
    let (index, values) = parts.split_at(length.min(parts.len()));

    let last_revision = first_revision + REVISIONS_OF_A_BLOCK - 1;
    let latest = Timestamp::from_second(i64::from(u32::MAX)).expect("it is in this millennium");
    let span = Span { first_revision, last_revision, earliest: Timestamp::UNIX_EPOCH, latest };
    Block::of_parts(CLUSTER_ID, span, true, index, values)
}

fn sound_block() -> Part {
    Part::new(SOUND_BLOCK, [&[INDEX.len() as u8], INDEX, VALUES].concat())
}

impl Target for Segments {
    fn seeds(&self) -> Result<Vec<Input>> {
        let raw = Part::new(RAW_BYTES, block(11, &sound_block().bytes).bytes());
        Ok(vec![
            Input { parts: vec![sound_block()] },
            Input { parts: vec![sound_block(), Part::new(NEW_SEGMENT, []), sound_block(), sound_block()] },
            Input { parts: vec![sound_block(), raw] },
        ])
    }

    fn run(&mut self, input: &Input) -> u64 {
        let is_attribution = input.parts.iter().any(|part| Attribution::decode(&part.bytes).is_ok());

        self.write(input).expect("the scratch directory can be written");
        join(u64::from(is_attribution), self.read().expect("damage is a gap, and no error"))
    }

    fn allocation_bytes_max(&self) -> usize {
        ALLOCATION_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_is_a_block_that_can_be_decoded() {
        let records = block(1, &sound_block().bytes).records().unwrap();
        assert_eq!(records.len(), 3);
        assert_eq!(records[1].values.before.as_deref(), Some(&b"one"[..]));
    }
}
