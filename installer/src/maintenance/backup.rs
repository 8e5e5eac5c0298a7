//! Scheduled backups, their upload and their retention.

use std::{path::PathBuf, time::Duration};

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;
use xebec_installer_core::journal_files::may_archive_early;

use super::{State, retention::Expiry};
use crate::{
    backup::{
        self, Kind,
        bucket::Bucket,
        directory::{Archive, Directory},
        journal::Base,
        missing_keys,
    },
    files,
    machine::Machine,
};

/// Time between listings of the directory. The schedule follows the wall clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed backup doubles up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Time between listings of a bucket in which `status` names old archives. Each costs a request.
const BUCKET_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// In the master's directory: which archive was last uploaded, and where to.
const UPLOADED_FILE: &str = "last-upload";

/// The newest archive that is in the bucket, and when the bucket was last looked at.
type Uploaded = Option<(PathBuf, Instant)>;

/// Takes a backup whenever the newest scheduled one is older than the interval, or the journal cannot continue it. A test copy takes none.
pub(super) async fn on_schedule(state: &State) -> Result<()> {
    let machine = &state.machine;
    // Nor does it upload or expire the archives that it finds, which are the live cluster's.
    while machine.is_test_copy() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    let directory = Directory::of(machine);
    // For the first report. A failure is reported below.
    list(state, &directory).await.ok();
    state.ready.cancelled().await;

    let mut uploaded = None;
    let mut pause = CHECK_INTERVAL;
    let mut expiry = Expiry::new(state)?;
    let mut early_archives = 0;

    loop {
        expiry.exchange().await;
        let listed = list(state, &directory).await;
        let is_listed = listed.is_ok();
        let attempt = async {
            let mut archives = listed?;
            let mut taken = None;
            let is_regular = is_due(&archives, machine.config.backup.interval, Timestamp::now());
            if is_regular || is_due_for_journal(state, &archives, early_archives) {
                let path = backup::take(machine, &directory, Kind::Scheduled).await?;
                tracing::info!(path = %path.display(), is_early = !is_regular, "backup taken and verified");
                early_archives = if is_regular { 0 } else { early_archives + 1 };
                taken = Some(path);
                archives = list(state, &directory).await?;
            }

            let base = Base::among(machine, &archives);
            state.bases.send_modify(|bases| bases.directory = base);
            expiry.of_directory(&directory, taken.as_deref()).await?;

            let copied = upload_newest(machine, &directory, &archives, &mut uploaded, &mut expiry).await;
            if copied.is_ok() {
                state.bases.send_modify(|bases| bases.bucket = base);
            }
            copied
        };

        let error = attempt.await.err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            tracing::error!(error, "failed to take a backup; retrying");
        }
        // A listing costs nothing, so the return of a mount is noticed at once.
        pause = if error.is_some() && is_listed { RETRY_PAUSE_MAX.min(pause * 2) } else { CHECK_INTERVAL };
        state.report().backup_error = error.or_else(|| Some(missing_keys::check_newest(machine).err()?.to_string()));
        tokio::time::sleep(pause).await;
    }
}

/// The archives that are not from the future. Also reports the newest, which may be a manual one.
async fn list(state: &State, directory: &Directory) -> Result<Vec<Archive>> {
    let mut archives = directory.list().await?;
    archives.retain(|archive| archive.taken <= Timestamp::now());
    state.report().last_backup = archives.last().map(|archive| archive.taken);
    Ok(archives)
}

/// Copies the newest scheduled archive to the bucket, and applies the retention there. `uploaded` remembers that it is done.
async fn upload_newest(
    machine: &Machine,
    directory: &Directory,
    local: &[Archive],
    uploaded: &mut Uploaded,
    expiry: &mut Expiry<'_>,
) -> Result<()> {
    let Some(s3) = &machine.config.backup.s3 else { return Ok(()) };
    let Some(newest) = local.iter().rfind(|archive| archive.is_scheduled) else { return Ok(()) };

    let checked = uploaded.as_ref().filter(|(path, _)| *path == newest.path).map(|(_, at)| at.elapsed());
    let is_watched = expiry.has_old_archives(s3.url.trim_end_matches('/'));
    if checked.is_some_and(|ago| !is_watched || ago < BUCKET_CHECK_INTERVAL) {
        return Ok(());
    }

    // Write-only credentials may not list, and a locked bucket may refuse a second upload.
    let record_file = machine.master_dir().join(UPLOADED_FILE);
    let record = format!("{} {:?} {}\n", s3.url, s3.endpoint, newest.path.display());
    let is_recorded = |_| std::fs::read_to_string(&record_file).is_ok_and(|found| found == record);
    let is_listed = |names: Vec<PathBuf>| names.iter().any(|name| newest.path.ends_with(name));

    let bucket = Bucket::open(s3)?;
    let is_there = checked.is_some() || bucket.list().await.map_or_else(is_recorded, is_listed);
    if !is_there {
        bucket.upload_from(directory, &newest.path, Kind::Scheduled.staging_dir(machine)).await?;
        tracing::info!(url = s3.url, "backup uploaded");
        if let Err(error) = files::write(&record_file, &record) {
            tracing::warn!(error = format!("{error:#}"), "failed to record the upload; a restart may repeat it");
        }
    }

    expiry.of_bucket(&bucket, &directory.owner, &newest.path).await?;
    *uploaded = Some((newest.path.clone(), Instant::now()));
    Ok(())
}

/// Archives from the future, taken under a wrong clock, do not put off the next one.
fn is_due(archives: &[Archive], interval: SignedDuration, now: Timestamp) -> bool {
    let is_recent = |archive: &Archive| archive.is_scheduled && now.duration_since(archive.taken).abs() < interval;
    !interval.is_zero() && !archives.iter().any(is_recent)
}

/// Whether the journal's copy waits for an archive: its store is new, or it has a gap behind the newest one.
fn is_due_for_journal(state: &State, archives: &[Archive], early_archives: u32) -> bool {
    let Some((store_id, revision)) = state.bases.borrow().wanted else { return false };
    let Some(newest) = archives.iter().rfind(|archive| archive.is_scheduled) else { return false };

    let base = Base::among(&state.machine, archives);
    !base.is_some_and(|base| base.store_id == store_id && base.revision >= revision)
        && may_archive_early(Timestamp::now().duration_since(newest.taken), early_archives)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_m1(names: &[&str]) -> Vec<Archive> {
        let owner = backup::directory::Owner { master: "m1".into(), cluster: "0a1b2c3d".into() };
        names.iter().filter_map(|name| Archive::parse(&owner, name.into())).collect()
    }

    #[test]
    fn a_backup_is_due_an_interval_after_the_last_scheduled_one() {
        let archives = of_m1(&[
            "m1-scheduled-20260101T000000Z.tar.gz",
            "m1-manual-20260101T050000Z.tar.gz",
            "m1-scheduled-20300101T000000Z.tar.gz",
        ]);
        let due = |hours, now: &str| is_due(&archives, SignedDuration::from_hours(hours), now.parse().unwrap());
        assert!(!due(6, "2026-01-01T05:59:59Z") && due(6, "2026-01-01T06:00:00Z") && !due(0, "2027-01-01T00:00:00Z"));
    }
}
