//! One segment file: a header, and blocks in the order of their revisions.
//!
//! ```text
//! "XEBECJNL" | predecessor i64 | crc32c | blocks
//! ```
//!
//! The predecessor is the first revision of the segment that this one continued without a gap, or 0. It serves only to name
//! that segment if it is lost.
//!
//! Blocks are found by walking from header to header. Behind a damaged header nothing is read: a search for the next one could
//! find a block that a user has put into an object.

use nix::errno::Errno;
use std::fs::{File, Metadata};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::{fmt, io};
use xebec_journal_core::{Block, BlockHeader, Entry};

const MAGIC: [u8; 8] = *b"XEBECJNL";
pub(crate) const HEADER_BYTES: u64 = 20;
pub(crate) const EXTENSION: &str = "seg";
/// Headers are read with the bytes behind them, up to this many. An idle cluster's blocks have fewer than a hundred each.
const READ_AHEAD_BYTES: u64 = 4096;
/// Values may be Secrets.
pub(crate) const MODE: u32 = 0o600;

/// A segment's file name. The segment has no revision before `first_revision`, and none from the next segment's on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub cluster_id: u64,
    pub first_revision: i64,
}

impl Name {
    pub fn parse(text: &str) -> Option<Self> {
        let (cluster_id, first_revision) = text.strip_suffix(EXTENSION)?.strip_suffix('.')?.split_once('-')?;
        let cluster_id = u64::from_str_radix(cluster_id, 16).ok()?;
        let name = Self { cluster_id, first_revision: first_revision.parse::<i64>().ok().filter(|first| *first > 0)? };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}-{:020}.{EXTENSION}", self.cluster_id, self.first_revision)
    }
}

pub(crate) fn header(predecessor: Option<i64>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(predecessor.unwrap_or(0).to_le_bytes());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// A block's place in its file.
#[derive(Clone, Copy)]
pub(crate) struct Location {
    offset: u64,
    pub header: BlockHeader,
}

/// What follows a file's last whole block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    Nothing,
    /// The beginning of a block, from this offset on, as an interrupted write leaves it.
    Torn(u64),
    Damaged,
}

/// An open segment. It stays readable when its file is replaced or deleted.
pub(crate) struct SegmentFile {
    file: File,
    pub metadata: Metadata,
    pub predecessor: Option<i64>,
    /// In the order of their revisions, which do not overlap.
    pub locations: Vec<Location>,
    pub tail: Tail,
}

impl SegmentFile {
    /// Reads the headers of all blocks.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let mut segment = Self { file, metadata, predecessor: None, locations: Vec::new(), tail: Tail::Nothing };

        if let Some(bytes) = segment.read(0, HEADER_BYTES as usize)? {
            let predecessor = bytes[MAGIC.len()..].first_chunk().map(|number| i64::from_le_bytes(*number));
            segment.predecessor = predecessor.filter(|first| *first > 0 && header(predecessor) == bytes);
        }

        segment.tail = segment.walk()?;
        Ok(segment)
    }

    fn walk(&mut self) -> io::Result<Tail> {
        let length = self.metadata.len();
        let mut offset = HEADER_BYTES;
        let mut last_revision = 0;
        let mut buffer: Vec<u8> = Vec::new();
        let mut buffer_offset = offset;

        while offset < length {
            if offset + BlockHeader::BYTES as u64 > length {
                return Ok(Tail::Torn(offset));
            }
            if offset + BlockHeader::BYTES as u64 > buffer_offset + buffer.len() as u64 {
                let Some(bytes) = self.read_header(offset)? else { return Ok(Tail::Damaged) };
                buffer = bytes;
                buffer_offset = offset;
            }

            let header = match BlockHeader::decode(&buffer[(offset - buffer_offset) as usize..]) {
                Ok(header) if header.span.first_revision > last_revision => header,
                _ => return Ok(Tail::Damaged),
            };

            let end = offset + header.block_bytes() as u64;
            if end > length {
                return Ok(Tail::Torn(offset));
            }
            self.locations.push(Location { offset, header });
            last_revision = header.span.last_revision;
            offset = end;
        }
        Ok(Tail::Nothing)
    }

    /// The block header at `offset`, and what follows it unless that is lost.
    fn read_header(&self, offset: u64) -> io::Result<Option<Vec<u8>>> {
        let length = READ_AHEAD_BYTES.min(self.metadata.len() - offset);
        match self.read(offset, length as usize)? {
            None => self.read(offset, BlockHeader::BYTES),
            bytes => Ok(bytes),
        }
    }

    /// `None` if the bytes are lost. Other failures may pass, and say nothing about the file.
    fn read(&self, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = vec![0; length];
        match self.file.read_exact_at(&mut bytes, offset) {
            Ok(()) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) if error.raw_os_error() == Some(Errno::EIO as i32) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A block's index; `None` if it is damaged.
    pub fn entries(&self, Location { offset, header }: &Location) -> io::Result<Option<Vec<Entry>>> {
        let index = self.read(offset + BlockHeader::BYTES as u64, header.index_bytes())?;
        Ok(index.and_then(|index| header.entries(&index).ok()))
    }

    /// `None` if it is damaged.
    pub fn block(&self, Location { offset, header }: &Location) -> io::Result<Option<Block>> {
        Ok(self.read(*offset, header.block_bytes())?.and_then(|bytes| Block::decode(bytes).ok()))
    }

    /// The blocks that are not damaged.
    pub fn sound_blocks(&self) -> io::Result<Vec<Block>> {
        self.locations.iter().filter_map(|location| self.block(location).transpose()).collect()
    }
}
