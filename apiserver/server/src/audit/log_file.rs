//! The audit log file, rotated by size. Backups have upstream's names: `audit-2026-01-31T23-59-59.000.log`, in UTC.

use flate2::{Compression, write::GzEncoder};
use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// How long rotated files are kept. A limit of 0 means unlimited.
#[derive(Clone, Copy, Default)]
pub(super) struct Retention {
    pub(super) backups_max: usize,
    pub(super) age_days_max: u16,
    pub(super) compress: bool,
}

pub(super) struct LogFile {
    path: PathBuf,
    /// `None` after a failure: the next write opens the file again.
    file: Option<File>,
    bytes_max: u64,
    retention: Retention,
    /// Compression takes seconds, for which requests must not wait.
    cleanup: Option<JoinHandle<()>>,
}

impl LogFile {
    pub(super) fn open(path: &Path, bytes_max: u64, retention: Retention) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        Ok(Self { file: Some(open_private(&path)?), path, bytes_max, retention, cleanup: None })
    }

    /// Appends whole lines, after a rotation if they do not fit.
    pub(super) fn append(&mut self, lines: &[u8], now: Timestamp) -> io::Result<()> {
        let mut file = self.file.take().map_or_else(|| open_private(&self.path), Ok)?;
        let mut length = file.metadata()?.len();
        if length > 0 && length + lines.len() as u64 > self.bytes_max {
            self.rotate(now)?;
            file = open_private(&self.path)?;
            length = 0;
        }

        if let Err(error) = file.write_all(lines) {
            // Half a line, left on a full disk, would also spoil the next event.
            return file.set_len(length).and(Err(error));
        }
        self.file = Some(file);
        Ok(())
    }

    fn rotate(&mut self, now: Timestamp) -> io::Result<()> {
        self.finish_cleanup();

        let (prefix, suffix) = name_parts(&self.path);
        // Two rotations in one millisecond must not overwrite each other.
        let newest = backups(&self.path)?.first().map(|(at, _)| *at + SignedDuration::from_millis(1));
        let at = newest.map_or(now, |newest| newest.max(now));
        fs::rename(&self.path, self.path.with_file_name(format!("{prefix}{}{suffix}", at.strftime(TIME_FORMAT))))?;

        let path = self.path.clone();
        let retention = self.retention;
        self.cleanup = Some(std::thread::Builder::new().name("audit-cleanup".into()).spawn(move || {
            if let Err(error) = clean_up(&path, retention, now) {
                tracing::warn!(%error, "failed to delete or compress rotated audit logs");
            }
        })?);
        Ok(())
    }

    fn finish_cleanup(&mut self) {
        if self.cleanup.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the cleanup of rotated audit logs panicked");
        }
    }
}

/// The log may contain Secrets.
fn open_private(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

/// What a backup's name has before and after its time.
fn name_parts(path: &Path) -> (String, String) {
    let suffix = path.extension().map(|extension| format!(".{}", extension.to_string_lossy()));
    (format!("{}-", path.file_stem().unwrap_or_default().to_string_lossy()), suffix.unwrap_or_default())
}

/// The backups of a log, newest first.
fn backups(path: &Path) -> io::Result<Vec<(Timestamp, PathBuf)>> {
    let (prefix, suffix) = name_parts(path);
    let time_of = |name: &str| {
        let time = name.strip_suffix(".gz").unwrap_or(name).strip_prefix(&prefix)?.strip_suffix(&suffix)?;
        TimeZone::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()
    };

    let mut found = Vec::new();
    for entry in fs::read_dir(path.parent().unwrap_or(path))? {
        let entry = entry?;
        if let Some(rotated_at) = entry.file_name().to_str().and_then(time_of) {
            found.push((rotated_at, entry.path()));
        }
    }
    found.sort_by(|one, other| other.cmp(one));
    Ok(found)
}

fn clean_up(path: &Path, retention: Retention, now: Timestamp) -> io::Result<()> {
    let age_max = SignedDuration::from_hours(24 * i64::from(retention.age_days_max));
    for (index, (at, backup)) in backups(path)?.into_iter().enumerate() {
        let is_surplus = retention.backups_max > 0 && index >= retention.backups_max;
        if is_surplus || (!age_max.is_zero() && now.duration_since(at) > age_max) {
            fs::remove_file(&backup)?;
        } else if retention.compress && backup.extension().is_none_or(|extension| extension != "gz") {
            let target = open_private(&backup.with_added_extension("gz"))?;
            target.set_len(0)?;
            let mut encoder = GzEncoder::new(target, Compression::fast());
            io::copy(&mut File::open(&backup)?, &mut encoder)?;
            encoder.finish()?.sync_all()?;
            fs::remove_file(&backup)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;

    /// Writes one line per time into a log that holds one line; the names and contents of the files.
    fn files_after(retention: Retention, times: &[&str]) -> Vec<(String, String)> {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("audit-notes.log"), "kept").unwrap();
        let mut log = LogFile::open(&directory.path().join("audit.log"), 3, retention).unwrap();
        for (number, time) in times.iter().enumerate() {
            log.append(format!("{number}\n").as_bytes(), format!("2026-01-{time}:00:00Z").parse().unwrap()).unwrap();
        }
        log.finish_cleanup();
        let read = |entry: io::Result<fs::DirEntry>| {
            let path = entry.unwrap().path();
            let mut text = String::new();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            let mut file = File::open(&path).unwrap();
            let is_compressed = name.ends_with(".gz");
            let read = if is_compressed {
                flate2::read::GzDecoder::new(file).read_to_string(&mut text)
            } else {
                file.read_to_string(&mut text)
            };
            read.unwrap();
            (name, text)
        };
        let mut files: Vec<_> = fs::read_dir(directory.path()).unwrap().map(read).collect();
        files.sort();
        assert_eq!(files.remove(files.len() - 2), ("audit-notes.log".into(), "kept".into()));
        files
    }

    fn owned<const N: usize>(files: [(&str, &str); N]) -> [(String, String); N] {
        files.map(|(name, text)| (name.to_owned(), text.to_owned()))
    }

    #[test]
    fn the_newest_backups_are_kept() {
        let files =
            files_after(Retention { backups_max: 2, ..Retention::default() }, &["01T00", "01T01", "01T02", "01T02"]);
        let expected = [
            ("audit-2026-01-01T02-00-00.000.log", "1\n"),
            ("audit-2026-01-01T02-00-00.001.log", "2\n"),
            ("audit.log", "3\n"),
        ];
        assert_eq!(files, owned(expected));
    }

    #[test]
    fn old_backups_are_deleted_and_the_others_compressed() {
        let files =
            files_after(Retention { backups_max: 0, age_days_max: 2, compress: true }, &["01T00", "01T00", "04T00"]);
        assert_eq!(files, owned([("audit-2026-01-04T00-00-00.000.log.gz", "1\n"), ("audit.log", "2\n")]));
    }
}
