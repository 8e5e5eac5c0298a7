//! How long rotated audit logs are kept.
//!
//! Up to release 0.4 the default was to keep all, and an upgrade must not delete what somebody relies on. So the first rotation records
//! the newest file that it finds, and a limit at its default spares the files up to that one. `xebec status` names them instead.

use super::AuditFlags;
use flate2::{Compression, write::GzEncoder};
use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

pub(super) const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
/// As kube-apiserver 1.37.
pub(super) const BACKUPS_DEFAULT: usize = 100;
pub(super) const AGE_DAYS_DEFAULT: u16 = 366;

/// A limit of 0 means unlimited.
#[derive(Clone, Copy, Default)]
pub(super) struct Retention {
    pub(super) backups_max: usize,
    pub(super) age_days_max: u16,
    pub(super) compress: bool,
}

impl Retention {
    pub(super) fn of(flags: &AuditFlags) -> Self {
        Self {
            backups_max: flags.audit_log_maxbackup,
            age_days_max: flags.audit_log_maxage,
            compress: flags.audit_log_compress,
        }
    }

    /// For the backup that has `newer` ones before it.
    fn is_exceeded(self, newer: usize, age: SignedDuration) -> bool {
        let is_surplus = self.backups_max > 0 && newer >= self.backups_max;
        let is_old = self.age_days_max > 0 && age > SignedDuration::from_hours(24 * i64::from(self.age_days_max));
        is_surplus || is_old
    }

    fn without_defaults(self) -> Self {
        Self {
            backups_max: if self.backups_max == BACKUPS_DEFAULT { 0 } else { self.backups_max },
            age_days_max: if self.age_days_max == AGE_DAYS_DEFAULT { 0 } else { self.age_days_max },
            ..self
        }
    }
}

/// Finds the rotated files that an earlier release has left beyond the retention.
#[derive(Clone)]
pub(crate) struct InheritedLogs {
    path: PathBuf,
    retention: Retention,
}

impl InheritedLogs {
    /// `None` without a log file.
    pub(crate) fn of(flags: &AuditFlags) -> Option<Self> {
        let path = flags.audit_log_path.as_ref().filter(|path| *path != Path::new("-"))?;
        Some(Self { path: std::path::absolute(path).ok()?, retention: Retention::of(flags) })
    }

    /// The log's path, if it has such files.
    pub(crate) async fn overdue(self) -> Option<PathBuf> {
        let has_some = move || {
            let count = count_overdue(&self.path, self.retention, Timestamp::now()).ok()?;
            (count > 0).then_some(self.path)
        };
        tokio::task::spawn_blocking(has_some).await.ok()?
    }
}

/// The log may contain Secrets.
pub(super) fn open_private(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

/// What a backup's name has before and after its time.
pub(super) fn name_parts(path: &Path) -> (String, String) {
    let suffix = path.extension().map(|extension| format!(".{}", extension.to_string_lossy()));
    (format!("{}-", path.file_stem().unwrap_or_default().to_string_lossy()), suffix.unwrap_or_default())
}

/// The backups of a log, newest first.
pub(super) fn backups(path: &Path) -> io::Result<Vec<(Timestamp, PathBuf)>> {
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

fn inherited_record(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.kept-until", path.file_name().unwrap_or_default().to_string_lossy()))
}

/// Call it before a rotation.
pub(super) fn record_inherited(path: &Path) -> io::Result<()> {
    if inherited_until(path) != Timestamp::MAX {
        return Ok(());
    }
    let newest = backups(path)?.first().map_or(Timestamp::UNIX_EPOCH, |(at, _)| *at);
    fs::write(inherited_record(path), format!("{newest}\n"))
}

/// Without a record, every backup is inherited.
fn inherited_until(path: &Path) -> Timestamp {
    let text = fs::read_to_string(inherited_record(path)).unwrap_or_default();
    text.trim().parse().unwrap_or(Timestamp::MAX)
}

/// The number of backups that only their being inherited keeps.
pub(super) fn count_overdue(path: &Path, retention: Retention, now: Timestamp) -> io::Result<usize> {
    let inherited_until = inherited_until(path);
    let is_overdue = |(newer, (at, _)): &(usize, (Timestamp, PathBuf))| {
        let age = now.duration_since(*at);
        *at <= inherited_until
            && retention.is_exceeded(*newer, age)
            && !retention.without_defaults().is_exceeded(*newer, age)
    };
    Ok(backups(path)?.into_iter().enumerate().filter(is_overdue).count())
}

pub(super) fn clean_up(path: &Path, retention: Retention, now: Timestamp) -> io::Result<()> {
    let inherited_until = inherited_until(path);
    for (newer, (at, backup)) in backups(path)?.into_iter().enumerate() {
        let limits = if at <= inherited_until { retention.without_defaults() } else { retention };
        if limits.is_exceeded(newer, now.duration_since(at)) {
            fs::remove_file(&backup)?;
        } else if retention.compress && backup.extension().is_none_or(|extension| extension != "gz") {
            compress(&backup)?;
        }
    }
    Ok(())
}

fn compress(backup: &Path) -> io::Result<()> {
    let target = open_private(&backup.with_added_extension("gz"))?;
    target.set_len(0)?;

    let mut encoder = GzEncoder::new(target, Compression::fast());
    io::copy(&mut File::open(backup)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(backup)
}
