//! Writes past the page cache.
//!
//! Through it, an entry's fsync has to look for what is dirty, and to mark it while it is written and again afterwards. Over zeros that lie
//! ready the disk can take the entry as it is, in one call: 5 % less processor time for a put of a single client, and 8 % more puts
//! (three members on two cores, ext4 on a virtual disk, 2026-12-21).

use std::{
    fs,
    io::{self, IoSlice, Seek, SeekFrom, Write},
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, OpenOptionsExt},
    },
};

use nix::{
    fcntl::OFlag,
    sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, fstatfs},
};

/// What is written past the page cache begins and ends at multiples of so many bytes, in the file and in memory. No common disk has larger
/// blocks, and one that has refuses.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// Zeros that begin at a multiple of [`BLOCK_BYTES`] in memory.
#[repr(align(4096))]
struct Zeros([u8; 16 * BLOCK_BYTES]);
static ZEROS: Zeros = Zeros([0; _]);

/// More than this at once goes through the page cache: the copy into blocks would cost more than the way saves.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// Whether the disk wants other blocks, or has no way past the page cache at all.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}

/// The zeros that were written ahead in a file, and the way past the page cache to write over them.
#[derive(Debug)]
pub(crate) struct Direct {
    file: fs::File,
    /// Nobody has written here since.
    zeros: Range<u64>,
    /// The bytes between the beginning of the block that the zeros begin in, and the zeros.
    begun: Vec<u8>,
    /// The last write's blocks, with room to let them begin at a multiple of [`BLOCK_BYTES`]: kept so that no other memory is needed.
    blocks: Vec<u8>,
}

impl Direct {
    /// For zeros that were just written to a file.
    ///
    /// # Errors
    /// The operating system's, among them that the file system has no such way, or none that is known to end on the disk: over a network or
    /// FUSE, who is at the other end may not care that the write was to be durable.
    pub fn open(file: &fs::File, zeros: Range<u64>) -> io::Result<Self> {
        let kind = fstatfs(file)?.filesystem_type();
        if ![EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC].contains(&kind) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let begun_bytes = zeros.start % BLOCK_BYTES as u64;
        let mut begun = vec![0; begun_bytes as usize];
        file.read_exact_at(&mut begun, zeros.start - begun_bytes)?;
        let flags = OFlag::O_DIRECT | OFlag::O_DSYNC;
        // By its descriptor: its name may be another file's by now.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let file = fs::OpenOptions::new().write(true).custom_flags(flags.bits()).open(path)?;
        Ok(Self { file, zeros, begun, blocks: Vec::new() })
    }

    /// Takes note of more zeros; false if they do not follow the others.
    pub fn extend(&mut self, zeros: &Range<u64>) -> bool {
        let follow = zeros.start == self.zeros.end;
        if follow {
            self.zeros.end = zeros.end;
        }
        follow
    }

    /// Writes zeros, if they are whole blocks, and says where they end: the rest is the caller's. In the page cache each would take a page,
    /// which the entry that is written over it has to throw out again.
    ///
    /// # Errors
    /// The operating system's.
    pub fn write_zeros(&mut self, zeros: Range<u64>) -> io::Result<u64> {
        if ![zeros.start, zeros.end].iter().all(|at| at.is_multiple_of(BLOCK_BYTES as u64)) {
            return Ok(zeros.start);
        }
        let piece = |at| IoSlice::new(&ZEROS.0[..ZEROS.0.len().min((zeros.end - at) as usize)]);
        let pieces: Vec<_> = zeros.clone().step_by(ZEROS.0.len()).map(piece).collect();
        self.file.seek(SeekFrom::Start(zeros.start))?;
        match self.file.write_vectored(&pieces) {
            Err(error) if is_refusal(&error) => Ok(zeros.start),
            written => Ok(zeros.start + written? as u64),
        }
    }

    /// Whether this can be written here: at the first of the zeros, and in blocks that have nothing else behind it.
    pub fn takes(&self, bytes: &[u8], offset: u64) -> bool {
        let end = (offset + bytes.len() as u64).next_multiple_of(BLOCK_BYTES as u64);
        bytes.len() <= WRITE_BYTES_MAX && offset == self.zeros.start && end <= self.zeros.end
    }

    /// Takes note of what was written in another way; false if it was not over the first of the zeros.
    pub fn pass(&mut self, bytes: &[u8], offset: u64) -> bool {
        let end = offset + bytes.len() as u64;
        if offset != self.zeros.start || end > self.zeros.end {
            return false;
        }
        let begun_bytes = (end % BLOCK_BYTES as u64) as usize;
        if bytes.len() >= begun_bytes {
            self.begun.clear();
        }
        self.begun.extend_from_slice(&bytes[bytes.len().saturating_sub(begun_bytes)..]);
        self.zeros.start = end;
        true
    }

    /// Writes over the first of the zeros, durably. What was written otherwise and not synced is not made so.
    ///
    /// # Errors
    /// The operating system's; [`io::ErrorKind::InvalidInput`] if the disk wants other blocks.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = self.begun.len() + bytes.len();
        let length = written.next_multiple_of(BLOCK_BYTES);
        self.blocks.clear();
        self.blocks.reserve(length + BLOCK_BYTES);
        let from = self.blocks.as_ptr().align_offset(BLOCK_BYTES);
        self.blocks.resize(from, 0);
        self.blocks.extend_from_slice(&self.begun);
        self.blocks.extend_from_slice(bytes);
        self.blocks.resize(from + length, 0);
        self.file.write_all_at(&self.blocks[from..], self.zeros.start - self.begun.len() as u64)?;
        self.zeros.start += bytes.len() as u64;
        let last = written - written % BLOCK_BYTES;
        self.begun.clear();
        self.begun.extend_from_slice(&self.blocks[from + last..from + written]);
        Ok(())
    }
}
