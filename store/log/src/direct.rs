//! Direct I/O for log appends.
//!
//! With buffered I/O, an entry's fsync must find the dirty pages and mark them before and after writeback. Over
//! pre-zeroed space, a direct write takes one system call: 5% less CPU time per put with a single client, and 8% more
//! puts (three members on two cores, ext4 on a virtual disk).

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

/// The alignment of direct writes, in the file and in memory. No common disk has larger blocks, and one that does
/// rejects the write.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// Zeros aligned to [`BLOCK_BYTES`] in memory.
#[repr(align(4096))]
struct Zeros([u8; 16 * BLOCK_BYTES]);
static ZEROS: Zeros = Zeros([0; _]);

/// Larger writes are buffered, since copying into aligned blocks would cost more than direct I/O saves.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// Whether the disk requires another alignment or does not support direct I/O.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}

/// A file's pre-zeroed region, and a direct I/O handle for overwriting it.
#[derive(Debug)]
pub(crate) struct Direct {
    file: fs::File,
    /// The region that is still zero.
    zeros: Range<u64>,
    /// The bytes of the partial block before the zeros.
    begun: Vec<u8>,
    /// The reusable write buffer, with slack for alignment to [`BLOCK_BYTES`].
    blocks: Vec<u8>,
}

impl Direct {
    /// Opens a handle for a region that was just zeroed.
    ///
    /// # Errors
    /// An I/O error, also if the file system does not support direct I/O or is not known to make it durable: a network
    /// or FUSE server may ignore the sync flag.
    pub fn open(file: &fs::File, zeros: Range<u64>) -> io::Result<Self> {
        let kind = fstatfs(file)?.filesystem_type();
        if ![EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC].contains(&kind) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let begun_bytes = zeros.start % BLOCK_BYTES as u64;
        let mut begun = vec![0; begun_bytes as usize];
        file.read_exact_at(&mut begun, zeros.start - begun_bytes)?;
        let flags = OFlag::O_DIRECT | OFlag::O_DSYNC;
        // Reopen by descriptor, since the path may now name another file.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let file = fs::OpenOptions::new().write(true).custom_flags(flags.bits()).open(path)?;
        Ok(Self { file, zeros, begun, blocks: Vec::new() })
    }

    /// Extends the zeroed region; false if the new zeros are not adjacent.
    pub fn extend(&mut self, zeros: &Range<u64>) -> bool {
        let follow = zeros.start == self.zeros.end;
        if follow {
            self.zeros.end = zeros.end;
        }
        follow
    }

    /// Writes whole blocks of zeros and returns where they end; the caller writes the rest. Buffered zeros would fill
    /// page cache that each later direct write has to invalidate.
    ///
    /// # Errors
    /// On an I/O error.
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

    /// Whether this write starts at the zeroed region and its padded blocks overwrite only zeros.
    pub fn takes(&self, bytes: &[u8], offset: u64) -> bool {
        let end = (offset + bytes.len() as u64).next_multiple_of(BLOCK_BYTES as u64);
        bytes.len() <= WRITE_BYTES_MAX && offset == self.zeros.start && end <= self.zeros.end
    }

    /// Accounts for a buffered write; false if it did not start at the zeroed region.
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

    /// Durably writes at the start of the zeroed region. Earlier buffered writes are not synced by it.
    ///
    /// # Errors
    /// On an I/O error; [`io::ErrorKind::InvalidInput`] if the disk requires another alignment.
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
