//! A block: all records of a range of revisions. Segments, backups and the responses to peers are sequences of blocks.
//!
//! ```text
//! "XJB1" | flags u32 | cluster ID u64 | first revision i64 | last revision i64 | earliest i64 | latest i64
//!        | index length u32 | index crc32c | values length u32 | values crc32c | header crc32c | index | values
//! ```
//!
//! Numbers are little-endian, and times are Unix microseconds. Each of the two [parts](crate::payload) is its uncompressed
//! length as a u32, and an LZ4 block.

use crate::payload::{self, INDEX_BYTES_MAX, RECORDS_MAX, Sizes, VALUES_BYTES_MAX};
use crate::wire::{Cursor, FormatError, time_of};
use crate::{Action, Entry, Purges, Record, Span};
use bytes::Bytes;
use jiff::Timestamp;
use std::ops::RangeInclusive;

const MAGIC: [u8; 4] = *b"XJB1";
const HAS_PURGE: u32 = 1;
/// A block of several revisions has at most this many bytes of keys and values. To read one value is to decompress
/// all of its block's.
const BLOCK_BYTES: usize = 256 << 10;
/// Far beyond any store's, so that sums of revisions cannot overflow.
const REVISION_MAX: i64 = 1 << 62;
/// LZ4 compresses no better than this, and grows what it cannot compress by less than one part in this.
const LZ4_RATIO_MAX: usize = 255;

/// The revisions of a block exceed its limits: 64 MiB of values, or 131,072 keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the revisions {} to {} are too large for the journal", .0.start(), .0.end())]
pub struct TooLarge(pub RangeInclusive<i64>);

/// The length and the checksum of a compressed part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Part {
    length: u32,
    crc: u32,
}

impl Part {
    fn decode(cursor: &mut Cursor<'_>, bytes_max: usize) -> Result<Self, FormatError> {
        let length = u32::from_le_bytes(cursor.array()?);
        if length as usize > bytes_max + bytes_max / (LZ4_RATIO_MAX - 1) {
            return Err(FormatError::Invalid("length of a part"));
        }
        Ok(Self { length, crc: u32::from_le_bytes(cursor.array()?) })
    }

    fn verify(&self, bytes: &[u8], name: &'static str) -> Result<(), FormatError> {
        if crc32c::crc32c(bytes) == self.crc { Ok(()) } else { Err(FormatError::Checksum(name)) }
    }
}

fn decompress(part: &[u8], bytes_max: usize) -> Result<Vec<u8>, FormatError> {
    let mut cursor = Cursor(part);
    let length = u32::from_le_bytes(cursor.array()?) as usize;
    if length > bytes_max.min(part.len() * LZ4_RATIO_MAX) {
        return Err(FormatError::Invalid("uncompressed length"));
    }

    let mut bytes = vec![0; length];
    match lz4_flex::block::decompress_into(cursor.0, &mut bytes) {
        Ok(written) if written == length => Ok(bytes),
        _ => Err(FormatError::Invalid("LZ4 block")),
    }
}

/// What can be known of a block without its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHeader {
    /// The ID of the store whose revisions these are.
    pub cluster_id: u64,
    /// The revisions that it covers, also those that had nothing to record.
    pub span: Span,
    /// Whether one of its entries is a purge.
    pub has_purge: bool,
    index: Part,
    values: Part,
}

impl BlockHeader {
    /// Its encoded size.
    pub const BYTES: usize = 68;

    /// Reads the header at the start of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut cursor = Cursor(bytes);
        let fields = cursor.take(Self::BYTES - size_of::<u32>())?;
        if crc32c::crc32c(fields) != u32::from_le_bytes(cursor.array()?) {
            return Err(FormatError::Checksum("header"));
        }

        let mut cursor = Cursor(fields);
        if cursor.array::<4>()? != MAGIC {
            return Err(FormatError::Invalid("format of a block"));
        }
        let has_purge = u32::from_le_bytes(cursor.array()?) & HAS_PURGE != 0;
        let cluster_id = u64::from_le_bytes(cursor.array()?);

        let span = Span {
            first_revision: i64::from_le_bytes(cursor.array()?),
            last_revision: i64::from_le_bytes(cursor.array()?),
            earliest: time_of(i64::from_le_bytes(cursor.array()?))?,
            latest: time_of(i64::from_le_bytes(cursor.array()?))?,
        };
        let are_revisions_valid = (1..=span.last_revision).contains(&span.first_revision);
        if !are_revisions_valid || span.last_revision > REVISION_MAX || span.earliest > span.latest {
            return Err(FormatError::Invalid("range of a block"));
        }

        let index = Part::decode(&mut cursor, INDEX_BYTES_MAX)?;
        let values = Part::decode(&mut cursor, VALUES_BYTES_MAX)?;
        Ok(Self { cluster_id, span, has_purge, index, values })
    }

    fn encode(&self) -> Vec<u8> {
        let Span { first_revision, last_revision, earliest, latest } = self.span;
        let mut out = MAGIC.to_vec();
        out.extend((if self.has_purge { HAS_PURGE } else { 0 }).to_le_bytes());
        out.extend(self.cluster_id.to_le_bytes());

        for number in [first_revision, last_revision, earliest.as_microsecond(), latest.as_microsecond()] {
            out.extend(number.to_le_bytes());
        }
        for number in [self.index.length, self.index.crc, self.values.length, self.values.crc] {
            out.extend(number.to_le_bytes());
        }

        out.extend(crc32c::crc32c(&out).to_le_bytes());
        out
    }

    /// The size of the compressed index, which follows the header.
    pub fn index_bytes(&self) -> usize {
        self.index.length as usize
    }

    /// The size of the whole block.
    pub fn block_bytes(&self) -> usize {
        Self::BYTES + self.index_bytes() + self.values.length as usize
    }

    /// Verifies and decodes the block's compressed index.
    pub fn entries(&self, index: &[u8]) -> Result<Vec<Entry>, FormatError> {
        self.index.verify(index, "index")?;
        Ok(self.decode_index(index)?.into_iter().map(|(entry, _)| entry).collect())
    }

    fn decode_index(&self, index: &[u8]) -> Result<Vec<(Entry, Sizes)>, FormatError> {
        payload::decode_index(&self.span, &decompress(index, INDEX_BYTES_MAX)?)
    }
}

/// An encoded block whose checksums are right.
#[derive(Clone, PartialEq, Eq)]
pub struct Block {
    header: BlockHeader,
    bytes: Bytes,
}

/// Only the header, since a value may be a Secret.
impl std::fmt::Debug for Block {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.header.fmt(formatter)
    }
}

impl Block {
    /// Encodes all `records` of `revisions`, which are in order, in blocks that together cover exactly those. A revision is
    /// never divided; one that is too large becomes an error in its place, and so a gap.
    ///
    /// `observed` is when the last revision was the store's newest. A gap behind it will be said to begin then.
    pub fn encode_all(
        cluster_id: u64,
        revisions: RangeInclusive<i64>,
        observed: Timestamp,
        records: &[Record],
    ) -> Vec<Result<Self, TooLarge>> {
        let (mut first, last) = revisions.into_inner();
        let mut blocks = Vec::new();
        let mut start = 0;
        let mut end = 0;
        let mut bytes = 0;

        for revision in records.chunk_by(|one, next| one.entry.revision == next.entry.revision) {
            let size: usize = revision.iter().map(|record| record.entry.key.len() + record.values.size_bytes()).sum();
            if start < end && bytes + size > BLOCK_BYTES {
                let next = revision[0].entry.revision;
                let time = records[end - 1].entry.time;
                blocks.push(Self::encode(cluster_id, span_of(first..=next - 1, time), &records[start..end]));
                (first, start, bytes) = (next, end, 0);
            }
            end += revision.len();
            bytes += size;
        }

        if first <= last {
            blocks.push(Self::encode(cluster_id, span_of(first..=last, observed), &records[start..]));
        }
        blocks
    }

    /// The times of `span` are widened to those of the records.
    fn encode(cluster_id: u64, mut span: Span, records: &[Record]) -> Result<Self, TooLarge> {
        for Record { entry, .. } in records {
            debug_assert!((span.first_revision..=span.last_revision).contains(&entry.revision));
            span.earliest = span.earliest.min(entry.time);
            span.latest = span.latest.max(entry.time);
        }

        let too_large = TooLarge(span.first_revision..=span.last_revision);
        let value_bytes: usize = records.iter().map(|record| record.values.size_bytes()).sum();
        if records.len() > RECORDS_MAX || value_bytes > VALUES_BYTES_MAX {
            return Err(too_large);
        }

        let index = payload::encode_index(span.first_revision, records);
        let values = payload::encode_values(records);
        if index.len() > INDEX_BYTES_MAX || values.len() > VALUES_BYTES_MAX {
            return Err(too_large);
        }

        let has_purge = records.iter().any(|record| record.entry.action == Action::Purge);
        Ok(Self::of_parts(cluster_id, span, has_purge, &index, &values))
    }

    /// A block of these uncompressed parts, whatever they hold. With it a fuzzer gets past the checksums.
    pub fn of_parts(cluster_id: u64, span: Span, has_purge: bool, index: &[u8], values: &[u8]) -> Self {
        let index = lz4_flex::block::compress_prepend_size(index);
        let values = lz4_flex::block::compress_prepend_size(values);
        let part = |bytes: &[u8]| Part { length: bytes.len() as u32, crc: crc32c::crc32c(bytes) };

        let stored = |time: Timestamp| time_of(time.as_microsecond()).unwrap_or(time);
        let span = Span { earliest: stored(span.earliest), latest: stored(span.latest), ..span };
        let header = BlockHeader { cluster_id, span, has_purge, index: part(&index), values: part(&values) };
        Self { header, bytes: [header.encode(), index, values].concat().into() }
    }

    /// Verifies the block at the start of `bytes`.
    pub fn decode(bytes: impl Into<Bytes>) -> Result<Self, FormatError> {
        let mut bytes = bytes.into();
        let header = BlockHeader::decode(&bytes)?;
        if bytes.len() < header.block_bytes() {
            return Err(FormatError::Truncated);
        }
        bytes.truncate(header.block_bytes());

        let block = Self { header, bytes };
        let (index, values) = block.parts();
        header.index.verify(index, "index")?;
        header.values.verify(values, "values")?;
        Ok(block)
    }

    /// Verifies a sequence of whole blocks.
    pub fn decode_all(bytes: impl Into<Bytes>) -> Result<Vec<Self>, FormatError> {
        let mut rest = bytes.into();
        let mut blocks = Vec::new();
        while !rest.is_empty() {
            let block = Self::decode(rest.clone())?;
            rest = rest.slice(block.bytes.len()..);
            blocks.push(block);
        }
        Ok(blocks)
    }

    /// Its store, revisions and times.
    pub fn header(&self) -> &BlockHeader {
        &self.header
    }

    /// The encoded form.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The compressed index and values.
    pub fn parts(&self) -> (&[u8], &[u8]) {
        self.bytes[BlockHeader::BYTES..].split_at(self.header.index_bytes())
    }

    /// Its changes in order, without values.
    pub fn entries(&self) -> Result<Vec<Entry>, FormatError> {
        self.header.entries(self.parts().0)
    }

    /// Its changes in order.
    pub fn records(&self) -> Result<Vec<Record>, FormatError> {
        let (index, values) = self.parts();
        payload::decode_values(self.header.decode_index(index)?, &decompress(values, VALUES_BYTES_MAX)?)
    }

    /// The part of it that is within `revisions`, if any. It keeps the times of the whole.
    pub fn slice(&self, revisions: &RangeInclusive<i64>) -> Result<Option<Self>, FormatError> {
        let whole = self.header.span;
        let first_revision = whole.first_revision.max(*revisions.start());
        let last_revision = whole.last_revision.min(*revisions.end());
        let span = Span { first_revision, last_revision, ..whole };
        if first_revision > last_revision {
            return Ok(None);
        }
        if span == whole {
            return Ok(Some(self.clone()));
        }

        let mut records = self.records()?;
        records.retain(|record| revisions.contains(&record.entry.revision));
        self.with(span, &records).map(Some)
    }

    /// The block without the values that `purges` erase.
    pub fn purged(self, purges: &Purges) -> Result<Self, FormatError> {
        if purges.is_empty() || !self.entries()?.iter().any(|entry| purges.erases(entry)) {
            return Ok(self);
        }

        let mut records = self.records()?;
        for record in &mut records {
            purges.apply(record);
        }
        self.with(self.header.span, &records)
    }

    fn with(&self, span: Span, records: &[Record]) -> Result<Self, FormatError> {
        Self::encode(self.header.cluster_id, span, records).map_err(|_| FormatError::Invalid("size of a block"))
    }
}

fn span_of(revisions: RangeInclusive<i64>, time: Timestamp) -> Span {
    Span { first_revision: *revisions.start(), last_revision: *revisions.end(), earliest: time, latest: time }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Author, Values};
    use std::sync::Arc;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn record(revision: i64, key: &str, before: Option<&str>, after: Option<&str>) -> Record {
        let action = match (before, after) {
            (None, Some(_)) => Action::Create,
            (Some(_), Some(_)) => Action::Update,
            (Some(_), None) => Action::Delete,
            (None, None) => Action::Purge,
        };
        let author = (revision % 3 > 0).then(|| Arc::new(Author { user: key.into(), ..Author::default() }));
        let previous_revision = if before.is_some() { revision - 1 } else { 0 };

        // Times fall, as they may between servers.
        let time = at(100 - revision);
        let entry = Entry { revision, time, key: key.into(), action, previous_revision, author, is_purged: false };
        let bytes = |text: &str| Bytes::from(text.to_owned());
        Record { entry, values: Values { before: before.map(bytes), after: after.map(bytes) } }
    }

    fn records() -> Vec<Record> {
        vec![
            record(11, "/a", None, Some("one secret")),
            record(12, "/a", Some("one secret"), Some("one more secret")),
            record(12, "/b", Some("aaaa"), Some("aa")),
            record(13, "/b", Some("aa"), Some("")),
            record(15, "/a", None, None),
            record(16, "/a", Some("one more secret"), None),
        ]
    }

    fn block() -> Block {
        Block::encode_all(7, 10..=20, at(200), &records()).remove(0).unwrap()
    }

    fn revisions(block: &Block) -> RangeInclusive<i64> {
        block.header.span.first_revision..=block.header.span.last_revision
    }

    #[test]
    fn records_round_trip() {
        let decoded = Block::decode_all([block().bytes(), block().bytes()].concat()).unwrap();
        assert_eq!(decoded, [block(), block()]);
        assert_eq!(decoded[0].records().unwrap(), records());

        let header = decoded[0].header();
        assert_eq!((header.span.earliest, header.span.latest, header.has_purge), (at(84), at(200), true));
    }

    #[test]
    fn revisions_without_records_take_under_a_hundred_bytes() {
        let block = Block::encode_all(7, 10..=9000, at(1), &[]).remove(0).unwrap();
        assert!(block.bytes().len() < 100);
        assert_eq!(Block::decode(block.bytes().to_vec()).unwrap().records(), Ok(Vec::new()));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_detected() {
        let sound = block().bytes().to_vec();
        for bit in 0..sound.len() * 8 {
            let mut bytes = sound.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Block::decode(bytes).is_err(), "bit {bit}");
        }
        for length in 0..sound.len() {
            assert_eq!(Block::decode(sound[..length].to_vec()), Err(FormatError::Truncated));
        }
    }

    #[test]
    fn wrong_parts_with_right_checksums_are_rejected_or_round_trip() {
        let span = block().header.span;
        let parts = [payload::encode_index(10, &records()), payload::encode_values(&records())];

        for (part, position) in (0..2).flat_map(|part| (0..parts[part].len()).map(move |position| (part, position))) {
            for byte in [0, 1, 0x7f, 0xff] {
                let mut wrong = parts.clone();
                wrong[part][position] = byte;
                if let Ok(records) = Block::of_parts(7, span, true, &wrong[0], &wrong[1]).records() {
                    assert_eq!(Block::encode(7, span, &records).unwrap().records().unwrap(), records);
                }
            }
        }
    }

    #[test]
    fn blocks_end_between_revisions_and_cover_the_whole_range() {
        let large = "x".repeat(BLOCK_BYTES / 2);
        let records = [(3, "/a"), (3, "/b"), (3, "/c"), (6, "/a"), (8, "/a")]
            .map(|(revision, key)| record(revision, key, None, Some(&large)));

        let blocks = Block::encode_all(7, 2..=9, at(200), &records);
        let covered: Vec<_> = blocks.iter().flatten().map(revisions).collect();
        assert_eq!(covered, [2..=5, 6..=7, 8..=9]);
    }

    #[test]
    fn a_revision_that_is_too_large_is_left_out_whole() {
        let mut records = records();
        records[2].values.after = Some(vec![0; VALUES_BYTES_MAX].into());

        let blocks = Block::encode_all(7, 10..=20, at(200), &records);
        let covered: Vec<_> = blocks.into_iter().map(|block| block.map(|block| revisions(&block))).collect();
        assert_eq!(covered, [Ok(10..=11), Err(TooLarge(12..=12)), Ok(13..=20)]);
    }

    #[test]
    fn a_slice_has_only_its_revisions() {
        let slice = block().slice(&(12..=14)).unwrap().unwrap();
        assert_eq!((revisions(&slice), slice.records().unwrap()), (12..=14, records()[1..4].to_vec()));
        assert_eq!(block().slice(&(21..=30)), Ok(None));
    }

    #[test]
    fn a_purge_erases_the_earlier_values_of_its_key_only() {
        let mut purges = Purges::default();
        assert_eq!(records().iter().filter(|record| purges.note(&record.entry)).count(), 1);

        let mut expected = records();
        for record in &mut expected[..2] {
            record.entry.is_purged = true;
            record.values = Values::default();
        }
        assert_eq!(block().purged(&purges).unwrap().records().unwrap(), expected);
    }
}
