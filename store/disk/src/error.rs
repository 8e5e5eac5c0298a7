use std::io;
use std::path::{Path, PathBuf};

use xebec_store_core::{LogPosition, Revision, ViewError};

/// An error of the on-disk keyspace.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// A file is corrupt, truncated or missing. Nothing was modified. The member must not start; an operator restores
    /// the directory or replaces the member.
    #[error("{}{}: {reason}", file.display(), offset.map(|offset| format!(" at offset {offset}")).unwrap_or_default())]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// The offset in the file, if known.
        offset: Option<u64>,
        /// What is wrong.
        reason: String,
    },
    /// The directory is in use by another process.
    #[error("{} is in use by another process", dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory has an unsupported format version.
    #[error("{}: unsupported keyspace format {found}; this version reads format {known}", file.display())]
    Format {
        /// The file that records the version.
        file: PathBuf,
        /// The version found.
        found: u32,
        /// The supported version.
        known: u32,
    },
    /// The directory belongs to another cluster.
    #[error("{}: belongs to cluster {found:x}, not to {expected:x}", dir.display())]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The cluster ID found.
        found: u64,
        /// The expected cluster ID.
        expected: u64,
    },
    /// Commits must be in log order, without duplicates.
    #[error("commit {position} does not come after {applied}")]
    OutOfOrder {
        /// The rejected position.
        position: LogPosition,
        /// The last applied position.
        applied: LogPosition,
    },
    /// The revisions of applied commands must be consecutive.
    #[error("applied command of revision {found} does not follow revision {current}")]
    RevisionGap {
        /// The command's revision.
        found: Revision,
        /// The keyspace's revision.
        current: Revision,
    },
    /// The revision is compacted or in the future.
    #[error("revision {revision} is not between {compacted} and {current}")]
    Unreadable {
        /// The requested revision.
        revision: Revision,
        /// The lowest readable revision.
        compacted: Revision,
        /// The current revision.
        current: Revision,
    },
    /// The operation would block. Nothing was modified.
    #[error("the operation would block on disk I/O")]
    WouldWait,
    /// A file operation failed.
    #[error("{}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Any other RocksDB error, such as no space, no file descriptors or an I/O error.
    #[error("RocksDB in {}", dir.display())]
    Engine {
        /// Its directory.
        dir: PathBuf,
        /// The cause.
        #[source]
        source: rocksdb::Error,
    },
}

/// The prefix of RocksDB's message for a full disk (`Status::IOError` with `kNoSpace`). Its C API has no error codes.
const NO_SPACE: &str = "IO error: No space left on device";

impl DiskError {
    /// Whether the disk is full. Nothing was modified, and the operation can be retried.
    pub fn is_full(&self) -> bool {
        match self {
            DiskError::Io { source, .. } => source.kind() == io::ErrorKind::StorageFull,
            DiskError::Engine { source, .. } => source.as_ref().starts_with(NO_SPACE),
            _ => false,
        }
    }

    /// Adds the path to an I/O error.
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> DiskError {
        let path = path.to_owned();
        move |source| DiskError::Io { path, source }
    }

    pub(crate) fn corrupt(file: impl Into<PathBuf>, offset: Option<u64>, reason: impl Into<String>) -> DiskError {
        DiskError::Corrupt { file: file.into(), offset, reason: reason.into() }
    }

    /// Classifies a RocksDB error in the directory `dir`. Corruption errors name the file if RocksDB does.
    pub(crate) fn engine(dir: &Path, source: rocksdb::Error) -> DiskError {
        // RocksDB names the file only in the message text, which is not matched for anything else.
        let text = source.to_string();
        let missing = text.contains("No such file or directory");
        match source.kind() {
            rocksdb::ErrorKind::IOError if text.contains("lock") && text.contains("LOCK") => {
                DiskError::Locked { dir: dir.to_owned() }
            }
            rocksdb::ErrorKind::Corruption => DiskError::corrupt(named_file(dir, &text), named_offset(&text), text),
            rocksdb::ErrorKind::IOError | rocksdb::ErrorKind::InvalidArgument if missing => {
                DiskError::corrupt(named_file(dir, &text), None, text)
            }
            _ => DiskError::Engine { dir: dir.to_owned(), source },
        }
    }

    /// Classifies the C API's message for an unreadable table in `dir`.
    pub(crate) fn unread(dir: &Path, text: String) -> DiskError {
        // The `rocksdb` crate classifies errors by the same prefixes.
        if text.starts_with("Corruption: ") {
            return DiskError::corrupt(named_file(dir, &text), named_offset(&text), text);
        }
        DiskError::Io { path: dir.to_owned(), source: io::Error::other(text) }
    }
}

impl From<DiskError> for ViewError {
    fn from(error: DiskError) -> Self {
        ViewError::new(error)
    }
}

fn named_file(dir: &Path, text: &str) -> PathBuf {
    let word = text
        .split(|c: char| c.is_whitespace() || matches!(c, ':' | ',' | '\'' | '"' | '(' | ')' | '[' | ']'))
        .map(|word| word.trim_end_matches('.'))
        .find(|word| word.ends_with(".sst") || word.contains("MANIFEST-") || word.ends_with("CURRENT"));
    match word {
        // The path starts with the directory as opened, which may be relative.
        Some(word) if Path::new(word).starts_with(dir) => PathBuf::from(word),
        Some(word) => dir.join(word.trim_start_matches('/')),
        None => dir.to_owned(),
    }
}

fn named_offset(text: &str) -> Option<u64> {
    // RocksDB words footer errors differently (`Footer::DecodeFrom` in its `table/format.cc`).
    let (_, after) = text.split_once("offset ").or_else(|| text.split_once("Footer at "))?;
    let digits: String = after.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_and_offset_are_found_in_rocksdb_messages() {
        let dir = Path::new("/data/db-1");
        let table = [
            (
                "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4 in /data/db-1/000012.sst offset 345 size 67",
                "/data/db-1/000012.sst",
                Some(345),
            ),
            (
                "Corruption: Footer at 6789 checksum mismatch in /data/db-1/000013.sst  The file /data/db-1/MANIFEST-000005 may be corrupted.",
                "/data/db-1/000013.sst",
                Some(6789),
            ),
            ("Corruption: Can't access /000010.sst: IO error: No such file", "/data/db-1/000010.sst", None),
            ("Corruption: Sst file size mismatch: /data/db-1/000011.sst. Size recorded", "/data/db-1/000011.sst", None),
            ("Corruption: something", "/data/db-1", None),
        ];

        for (text, file, offset) in table {
            assert_eq!(named_file(dir, text), PathBuf::from(file), "{text}");
            assert_eq!(named_offset(text), offset, "{text}");
        }

        let text = "Corruption: block checksum mismatch in m1.etcd/db-1/000012.sst offset 345 size 67";
        assert_eq!(named_file(Path::new("m1.etcd/db-1"), text), PathBuf::from("m1.etcd/db-1/000012.sst"));
    }
}
