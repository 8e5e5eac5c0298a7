//! Failures of the journal's directory.

use std::io;
use std::path::{Path, PathBuf};
use xebec_journal_core::FormatError;

/// Why a call failed. The journal stays usable, and the call can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or the directory cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// Which.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another writer has the directory.
    #[error("{} is in use by another API server", .0.display())]
    Locked(PathBuf),
    /// The write would leave less than the reserve free.
    #[error("the journal's disk has {free_bytes} bytes free, and {reserve_bytes} are reserved")]
    NoSpace {
        /// What is free.
        free_bytes: u64,
        /// What must stay free.
        reserve_bytes: u64,
    },
    /// A block that was handed in is of the store with this cluster ID.
    #[error("the block is of another store, with the cluster ID {0:016x}")]
    OtherCluster(u64),
    /// A block that was handed in cannot be decoded.
    #[error("invalid block: {0}")]
    Format(#[from] FormatError),
}

/// For `map_err`.
pub(crate) fn at(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { path: path.to_owned(), source }
}
