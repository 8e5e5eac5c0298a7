//! The audit log file, rotated by size. Backups have upstream's names: `audit-2026-01-31T23-59-59.000.log`, in UTC.

use super::retention::{Retention, TIME_FORMAT, backups, clean_up, name_parts, open_private, record_inherited};
use jiff::{SignedDuration, Timestamp};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

/// The longest time between two searches for rotated files beyond the retention, while events are written.
const CLEANUP_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

pub(super) struct LogFile {
    path: PathBuf,
    /// `None` after a failure: the next write opens the file again.
    file: Option<File>,
    /// 0: the file is never rotated.
    bytes_max: u64,
    retention: Retention,
    /// Compression takes seconds, for which requests must not wait.
    cleanup: Option<JoinHandle<()>>,
    /// When the last one began.
    cleaned: Option<Timestamp>,
}

impl LogFile {
    pub(super) fn open(path: &Path, bytes_max: u64, retention: Retention) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        Ok(Self { file: Some(open_private(&path)?), path, bytes_max, retention, cleanup: None, cleaned: None })
    }

    /// Appends whole lines, after a rotation if they do not fit.
    pub(super) fn append(&mut self, lines: &[u8], now: Timestamp) -> io::Result<()> {
        let mut file = self.file.take().map_or_else(|| open_private(&self.path), Ok)?;
        let mut length = file.metadata()?.len();
        if self.bytes_max > 0 && length > 0 && length + lines.len() as u64 > self.bytes_max {
            self.rotate(now)?;
            file = open_private(&self.path)?;
            length = 0;
        }
        // A quiet log may not be rotated for years.
        if self.cleaned.is_none_or(|cleaned| now.duration_since(cleaned).abs() >= CLEANUP_INTERVAL) {
            self.start_cleanup(now)?;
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
        record_inherited(&self.path)?;

        let (prefix, suffix) = name_parts(&self.path);
        // Two rotations in one millisecond must not overwrite each other.
        let newest = backups(&self.path)?.first().map(|(at, _)| *at + SignedDuration::from_millis(1));
        let at = newest.map_or(now, |newest| newest.max(now));
        fs::rename(&self.path, self.path.with_file_name(format!("{prefix}{}{suffix}", at.strftime(TIME_FORMAT))))?;
        self.start_cleanup(now)
    }

    fn start_cleanup(&mut self, now: Timestamp) -> io::Result<()> {
        self.finish_cleanup();
        self.cleaned = Some(now);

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::retention::{AGE_DAYS_DEFAULT, BACKUPS_DEFAULT, count_overdue};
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
        files.retain(|(name, _)| !name.starts_with('.'));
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

    #[test]
    fn the_default_limits_delete_only_what_was_rotated_under_them_and_count_the_rest() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let inherited = directory.path().join("audit-2020-01-01T00-00-00.000.log");
        fs::write(&inherited, "").unwrap();
        let at = |year: u16| format!("{year}-01-01T00:00:00Z").parse().unwrap();
        let rotate = |retention, years: &[u16]| {
            let mut log = LogFile::open(&path, 1, retention).unwrap();
            years.iter().for_each(|year| log.append(b"\n", at(*year)).unwrap());
            log.finish_cleanup();
            backups(&path).unwrap().into_iter().map(|(time, _)| time).collect::<Vec<_>>()
        };

        let defaults = Retention { backups_max: BACKUPS_DEFAULT, age_days_max: AGE_DAYS_DEFAULT, compress: false };
        assert_eq!(count_overdue(&path, defaults, at(2026)).unwrap(), 1);
        assert_eq!(rotate(defaults, &[2026, 2026, 2028]), [at(2028), at(2020)]);
        assert_eq!(count_overdue(&path, defaults, at(2028)).unwrap(), 1);

        assert_eq!(rotate(Retention { age_days_max: 30, ..defaults }, &[2029]), [at(2029)]);

        let mut quiet = LogFile::open(&path, 0, defaults).unwrap();
        quiet.append(b"\n", at(2031)).unwrap();
        quiet.finish_cleanup();
        assert!(backups(&path).unwrap().is_empty(), "the age counts without a rotation too");
    }

    #[test]
    fn a_log_of_size_zero_is_never_rotated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let mut log = LogFile::open(&path, 0, Retention::default()).unwrap();

        for line in [b"1\n", b"2\n"] {
            log.append(line, Timestamp::UNIX_EPOCH).unwrap();
        }

        assert_eq!(fs::read_to_string(&path).unwrap(), "1\n2\n");
    }
}
