use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

/// Why a snapshot could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file is corrupt. The offset is that of the page, or of the end of the file.
    #[error("{}: offset {offset}: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset of the corrupt page.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// The file ends without a SHA-256, as a database copied from a data directory does.
    #[error("snapshot missing hash but --skip-hash-check=false")]
    NoChecksum,
    /// The SHA-256 at the end of the file is not that of the file.
    #[error("expected sha256 {expected}, got {found}")]
    Checksum {
        /// The checksum stored in the file, in hex.
        expected: String,
        /// The computed checksum, in hex.
        found: String,
    },
    /// Keys were not written in ascending order; a bug in the caller.
    #[error("a key of bucket {bucket:?} was written out of order")]
    Order {
        /// The bucket.
        bucket: String,
    },
    /// The output does not match the measured layout: the source changed.
    #[error("the snapshot does not have the size that was measured")]
    Layout,
    /// The source could not be read.
    #[error("reading the keyspace failed")]
    Source(#[source] Box<dyn Error + Send + Sync>),
    /// The receiver was dropped.
    #[error("the receiver disconnected")]
    Gone,
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

impl SnapshotError {
    /// Wraps an error from a version source.
    pub fn source(error: impl Error + Send + Sync + 'static) -> SnapshotError {
        SnapshotError::Source(Box::new(error))
    }

    /// Adds the path to an I/O error.
    pub fn io(path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
        let path = path.to_owned();
        move |source| SnapshotError::Io { path, source }
    }
}
