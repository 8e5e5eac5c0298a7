//! Read-only offline verification of a data directory.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
};

use xebec_store_disk::Verified;
use xebec_store_log::{File, Files, LocalFiles, Lock, Log, LogOptions, Work};

use crate::storage::{log_end::LogEnd, log_store::StoredEntry};

/// Bytes of entries decoded at once.
const READ_BYTES_MAX: usize = 16 << 20;

/// The result of a check. The directory is intact if there are no problems.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// Human-readable descriptions of the intact parts.
    pub sound: Vec<String>,
    /// The first problem of each part, with file and offset as far as they are known.
    pub problems: Vec<String>,
}

/// What the log holds.
struct LogFacts {
    first: u64,
    last: Option<u64>,
    floor: u64,
    has_vote: bool,
}

/// Verifies the identity file, every log record, every keyspace checksum, and that log and keyspace are consistent. The
/// member must not be running.
pub fn check_data(data_dir: &Path) -> CheckReport {
    let dir = data_dir.join("member");
    let mut report = CheckReport::default();
    if !dir.is_dir() {
        report.problems.push(format!("{}: not a member's data directory", dir.display()));
        return report;
    }

    match check_identity(&dir.join("identity")) {
        Ok(()) => report.sound.push("identity: ok".to_owned()),
        Err(problem) => report.problems.push(problem),
    }

    let log = check_log(&dir.join("log"));
    let keyspace = xebec_store_disk::verify(&dir.join("keyspace"));
    match &log {
        Ok(LogFacts { first, last: Some(last), .. }) if first <= last => {
            report.sound.push(format!("log: ok, entries {first} to {last}"));
        }
        Ok(LogFacts { first, .. }) => report.sound.push(format!("log: ok, no entries before {first}")),
        Err(problem) => report.problems.push(format!("log: {problem}")),
    }

    match &keyspace {
        Ok(Verified { revision, compacted, keys, versions, .. }) => report.sound.push(format!(
            "keyspace: ok, revision {revision}, compacted {compacted}, {keys} keys, {versions} versions"
        )),
        Err(error) => {
            let cause = std::error::Error::source(error).map(|cause| format!(": {cause}")).unwrap_or_default();
            report.problems.push(format!("keyspace: {error}{cause}"));
        }
    }

    if let (Ok(log), Ok(keyspace)) = (&log, &keyspace) {
        match agree(log, keyspace) {
            Ok(agreement) => report.sound.push(agreement),
            Err(problem) => report.problems.push(format!("{}: {problem}", dir.display())),
        }
    }

    report
}

fn agree(log: &LogFacts, keyspace: &Verified) -> Result<String, String> {
    let applied = keyspace.position.map_or(0, |position| position.index);
    let promised = keyspace.promised.map_or(0, |position| position.index);
    let last = log.last.unwrap_or(0);
    let end = LogEnd { last, floor: log.floor, has_vote: log.has_vote, kept: keyspace.log_kept, applied };
    if end.is_cut() {
        return Err(format!(
            "the log ends at entry {last}, but entry {applied} was applied: the log was truncated or replaced"
        ));
    }
    if end.lacks_vote() {
        return Err("the log has entries, but the vote file is missing".to_owned());
    }
    if log.first > applied + 1 && log.first > 0 {
        let first = log.first;
        return Err(format!("the log begins at entry {first}, but the keyspace ends at entry {applied}"));
    }
    Ok(format!("log and keyspace agree: applied up to entry {applied}, durable up to entry {promised}"))
}

/// The file ends with the checksum of its contents.
fn check_identity(path: &Path) -> Result<(), String> {
    let bytes = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let Some((body, crc)) = bytes.split_last_chunk::<4>() else {
        return Err(format!("{}: offset {}: truncated", path.display(), bytes.len()));
    };
    if crc32c::crc32c(body).to_le_bytes() != *crc {
        return Err(format!("{}: offset {}: wrong checksum", path.display(), body.len()));
    }
    Ok(())
}

fn check_log(dir: &Path) -> Result<LogFacts, String> {
    if !dir.is_dir() {
        return Err(format!("{}: the directory is missing", dir.display()));
    }

    let text = |error: xebec_store_log::LogError| error.to_string();
    let log: Log<StoredEntry> = Log::open_in(Arc::new(ReadOnlyFiles), LogOptions::new(dir)).map_err(text)?;
    let facts = LogFacts {
        first: log.first_index(),
        last: log.last_index(),
        floor: log.floor(),
        has_vote: log.vote().is_some(),
    };

    let mut next = facts.first;
    while facts.last.is_some_and(|last| next <= last) {
        let end = facts.last.unwrap_or(next) + 1;
        let entries = log.read(next..end, READ_BYTES_MAX).map_err(text)?;
        if entries.is_empty() {
            return Err(format!("{}: entry {next} cannot be read", dir.display()));
        }
        next += entries.len() as u64;
    }

    Ok(facts)
}

/// Read-only access to local files. Writes are ignored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadOnlyFiles;

/// A read-only file.
struct ReadOnlyFile(Option<fs::File>, PathBuf);

impl fmt::Debug for ReadOnlyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LookOnlyFile").field(&self.1).finish()
    }
}

impl File for ReadOnlyFile {
    fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Some(file) => std::os::unix::fs::FileExt::read_exact_at(file, bytes, offset),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn prepare(&self, _: u64, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Files for ReadOnlyFiles {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        LocalFiles.list(dir)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ReadOnlyFile(None, path.to_owned())))
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
        match fs::File::open(path) {
            Ok(file) => Ok(Arc::new(ReadOnlyFile(Some(file), path.to_owned()))),
            Err(error) if create && error.kind() == io::ErrorKind::NotFound => self.create(path),
            Err(error) => Err(error),
        }
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        match fs::File::open(path) {
            Ok(file) => match file.try_lock() {
                Ok(()) => Ok(Some(Box::new(file))),
                Err(fs::TryLockError::WouldBlock) => Ok(None),
                Err(fs::TryLockError::Error(error)) => Err(error),
            },
            // A missing lock file is not locked.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some(Box::new(()))),
            Err(error) => Err(error),
        }
    }

    /// Nothing is written, so no writer thread is needed.
    fn start(&self, _: Box<dyn Work>) -> io::Result<Option<JoinHandle<()>>> {
        Ok(None)
    }
}
